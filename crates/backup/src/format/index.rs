//! The index files of a divided manifest.
//!
//! A manifest that is too large for one file keeps its lists of parts and files in *index files*. Its own file, the
//! *root*, has all other fields, and the name, size and hash of each index file in order.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cribwork_types::mutant;
use serde::{Deserialize, Serialize};

use super::manifest::encoded_bytes;
use super::{DataFile, Increment, Keys, LeaseTable, Manifest, NamespaceBackup, Part};
use super::{names, sha256};

/// The limit of an index file, encrypted or not.
pub(crate) const INDEX_FILE_BYTES_MAX: u64 = 16 << 20;
/// The entries of an index file take this fraction of the size above which a manifest is divided.
pub(crate) const INDEX_FILES_PER_MANIFEST: u64 = 16;

const ENCODABLE: &str = "an index file has only string keys";

/// What a root says about one index file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct IndexFile {
    pub(crate) name: String,
    pub(crate) size: u64,
    pub(crate) sha256: String,
}

/// An element of one of a manifest's lists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Entry {
    Part(Part),
    Changes(DataFile),
    Namespace { name: String, file: DataFile },
    Leases { name: String, file: DataFile },
}

/// The content of an index file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Content {
    entries: Vec<Entry>,
    /// The whole content, encrypted and in Base64. `entries` are then redacted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    encrypted: Option<String>,
}

/// How a reader takes the index files of a root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protection {
    Plain,
    /// The backup is encrypted, and the reader lacks its key.
    Locked,
    Unlocked,
}

impl Entry {
    /// As [`Manifest::redacted`].
    fn redacted(&self) -> Option<Self> {
        let mut it = self.clone();
        match &mut it {
            Self::Part(part) => return part.redacted().map(Self::Part),
            Self::Changes(file) | Self::Namespace { file, .. } | Self::Leases { file, .. } => {
                file.redact();
            }
        }
        Some(it)
    }
}

impl Manifest {
    /// The manifest with empty lists of parts and files.
    pub(super) fn root(&self) -> Self {
        let namespace = |it: &NamespaceBackup| NamespaceBackup {
            leases: LeaseTable { files: it.leases.files.as_ref().map(|_| Vec::new()), ..it.leases },
            ..it.without_files()
        };
        let increment = |it: &Increment| Increment {
            previous_sha256: it.previous_sha256.clone(),
            files: Vec::new(),
            ..*it
        };
        Self {
            run: self.run.clone(),
            spans: self.spans.clone(),
            settings: self.settings.clone(),
            parts: Vec::new(),
            cursor: self.cursor.clone(),
            increment: self.increment.as_ref().map(increment),
            namespaces: self.namespaces.iter().map(namespace).collect(),
            ..*self
        }
    }

    /// The elements of the lists that [`Self::root`] leaves out.
    fn entries(&self) -> impl Iterator<Item = Entry> + Send + '_ {
        let mut lists: Vec<Box<dyn Iterator<Item = Entry> + Send + '_>> = vec![
            Box::new(self.parts.iter().cloned().map(Entry::Part)),
            Box::new(self.change_files().iter().cloned().map(Entry::Changes)),
        ];
        for NamespaceBackup { name, files, leases, .. } in &self.namespaces {
            let (files, leases) = (files.iter().cloned(), leases.files.iter().flatten().cloned());
            lists.push(Box::new(files.map(|file| Entry::Namespace { name: name.clone(), file })));
            lists.push(Box::new(leases.map(|file| Entry::Leases { name: name.clone(), file })));
        }
        lists.into_iter().flatten()
    }

    /// Appends the entries of an index file to the lists of a root.
    pub(crate) fn extend(&mut self, entries: Vec<Entry>) -> Result<(), String> {
        entries.into_iter().try_for_each(|entry| self.push(entry)).ok_or_else(|| {
            "it lists a file of an increment or a namespace that the manifest lacks".to_owned()
        })
    }

    fn push(&mut self, entry: Entry) -> Option<()> {
        let find = |name: &String| self.namespaces.binary_search_by(|it| it.name.cmp(name)).ok();
        match entry {
            Entry::Part(part) => self.parts.push(part),
            Entry::Changes(file) => self.increment.as_mut()?.files.push(file),
            Entry::Namespace { name, file } => {
                let at = find(&name)?;
                self.namespaces[at].files.push(file);
            }
            Entry::Leases { name, file } => {
                let at = find(&name)?;
                self.namespaces[at].leases.files.as_mut()?.push(file);
            }
        }
        Some(())
    }
}

/// Encodes the index files of a manifest, one at a time.
pub(crate) struct Encoder<'m> {
    run: &'m str,
    entries: Box<dyn Iterator<Item = Entry> + Send + 'm>,
    /// A file ends once its entries have this size.
    file_bytes: u64,
}

impl<'m> Encoder<'m> {
    pub(crate) fn new(manifest: &'m Manifest, file_bytes: u64) -> Self {
        Self { run: &manifest.run, entries: Box::new(manifest.entries()), file_bytes }
    }

    /// The next file, encrypted if `keys` have recipients; `None` after the last.
    pub(crate) fn next(&mut self, keys: &Keys) -> Option<(IndexFile, Vec<u8>)> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for entry in self.entries.by_ref() {
            bytes += encoded_bytes(&entry);
            entries.push(entry);
            if bytes >= self.file_bytes {
                break;
            }
        }
        if entries.is_empty() {
            return None;
        }
        let whole = Content { entries, encrypted: None };
        let mut content = serde_json::to_vec(&whole).expect(ENCODABLE);
        if let Some(encrypted) = keys.encrypt(&content) {
            let (entries, encrypted) = (redacted(&whole.entries), Some(BASE64.encode(encrypted)));
            content = serde_json::to_vec(&Content { entries, encrypted }).expect(ENCODABLE);
        }
        let (size, sha256) = (content.len() as u64, sha256(&content));
        Some((IndexFile { name: names::index_file(self.run, &sha256), size, sha256 }, content))
    }
}

fn redacted(entries: &[Entry]) -> Vec<Entry> {
    entries.iter().filter_map(Entry::redacted).collect()
}

/// Checks an index file against its root's description of it, and returns its entries.
pub(crate) fn decode(
    content: &[u8],
    file: &IndexFile,
    protection: Protection,
    keys: &Keys,
) -> Result<Vec<Entry>, String> {
    let is_intact = content.len() as u64 == file.size && sha256(content) == file.sha256;
    if !is_intact && !mutant!("index-file-unchecked") {
        return Err("its size or its hash differs from that in the manifest".to_owned());
    }
    let parse = |json: &[u8]| serde_json::from_slice::<Content>(json).map_err(|it| it.to_string());
    let outer = parse(content)?;
    let encrypted = match (protection, outer.encrypted) {
        (Protection::Plain, None) | (Protection::Locked, Some(_)) => return Ok(outer.entries),
        (Protection::Unlocked, Some(text)) => BASE64.decode(text).map_err(|it| it.to_string())?,
        _ => return Err("it is not encrypted as its manifest is".to_owned()),
    };
    let whole = keys.decrypt(&encrypted).ok().flatten();
    let inner = parse(&whole.ok_or("the key of its manifest does not decrypt it")?)?;
    match redacted(&inner.entries) == outer.entries {
        true => Ok(inner.entries),
        false => Err("its readable part differs from its encrypted part".to_owned()),
    }
}
