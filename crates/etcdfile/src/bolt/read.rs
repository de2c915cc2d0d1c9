//! Walks the buckets of a file that may be damaged. It holds only the nodes on one path from a root.

use bytes::{Buf, Bytes};

use super::layout::{
    BRANCH, BUCKET_FLAG, BUCKET_HEADER_BYTES, ELEMENT_BYTES, HEADER_BYTES, Header, LEAF,
    META_BYTES, Meta,
};
use crate::error::{FileError, ensure};
use crate::input::Input;

/// Maximum size of the nodes on one path. bbolt leaves at most four large values in a node.
const PATH_BYTES_MAX: u64 = 96 << 20;
/// Maximum depth of a tree.
const DEPTH_MAX: usize = 32;

/// An element of a leaf.
pub(crate) struct Row {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    /// Where the value is in the file.
    pub(crate) offset: u64,
    is_bucket: bool,
}

pub(crate) struct Database {
    pub(crate) input: Box<dyn Input>,
    pub(crate) meta: Meta,
}

impl Database {
    /// Unlike bbolt, it needs both meta pages: with one, it could silently miss the last transaction.
    pub(crate) fn open(input: Box<dyn Input>) -> Result<Self, FileError> {
        let found = input.size()?;
        let complete = |meta: Meta| match meta.size() {
            expected if expected > found => Err(FileError::Truncated { found, expected }),
            _ => Ok(meta),
        };
        let first = complete(Meta::decode(&input.read_vec(0, META_BYTES.min(found as usize))?)?)?;
        let second = Meta::decode(&input.read_vec(first.page_bytes as u64, META_BYTES)?).ok();
        let second = second.filter(|it| it.page_bytes == first.page_bytes);
        let second = second.ok_or(FileError::Damaged("its second header is not valid"))?;
        let meta = if second.transaction > first.transaction { complete(second)? } else { first };
        Ok(Self { input, meta })
    }

    /// Passes the rows of the bucket `name` to `visit`, in order.
    pub(crate) fn each_row(
        &self,
        name: &str,
        mut visit: impl FnMut(Row) -> Result<(), FileError>,
    ) -> Result<(), FileError> {
        let mut bucket = None;
        let mut find = |row: Row| {
            if row.is_bucket && row.key == name {
                bucket = Some(row);
            }
            Ok(())
        };
        self.walk(&mut find).page(self.meta.root)?;
        let missing = FileError::Foreign("it is a bbolt database without etcd's buckets");
        let Row { value, offset, .. } = bucket.ok_or(missing)?;
        ensure(value.len() >= BUCKET_HEADER_BYTES, "a bucket has no header")?;
        let mut walk = self.walk(&mut visit);
        match (&value[..]).get_u64_le() {
            0 => {
                walk.node(&value.slice(BUCKET_HEADER_BYTES..), offset + BUCKET_HEADER_BYTES as u64)
            }
            root => walk.page(root),
        }
    }

    fn walk<'w>(&'w self, visit: &'w mut dyn FnMut(Row) -> Result<(), FileError>) -> Walk<'w> {
        let (last_key, separator, path, pages) = Default::default();
        Walk { database: self, visit, last_key, separator, path, pages }
    }
}

struct Walk<'w> {
    database: &'w Database,
    visit: &'w mut dyn FnMut(Row) -> Result<(), FileError>,
    last_key: Vec<u8>,
    /// The key of the last branch element. No later key is lower.
    separator: Bytes,
    /// The sizes of the nodes from the root to the current one.
    path: Vec<u64>,
    /// The pages read so far. A tree has no more than its file, which bounds the work on a file with cycles.
    pages: u64,
}

impl Walk<'_> {
    fn page(&mut self, page: u64) -> Result<(), FileError> {
        let Database { input, meta } = self.database;
        ensure(page < meta.pages, "a page is outside the file")?;
        let offset = page * meta.page_bytes as u64;
        let header = Header::decode(&input.read_vec(offset, HEADER_BYTES)?)?;
        ensure(header.page == page, "a page has the wrong number")?;
        ensure(header.elements > 0 || self.path.is_empty(), "a page is empty")?;
        let pages = 1 + u64::from(header.further_pages);
        ensure(page + pages <= meta.pages, "a page ends outside the file")?;
        let bytes = pages * meta.page_bytes as u64;
        self.pages += pages;
        self.path.push(bytes);
        ensure(self.pages <= meta.pages && self.path.len() <= DEPTH_MAX, "its pages form no tree")?;
        if self.path.iter().sum::<u64>() > PATH_BYTES_MAX {
            return Err(FileError::OverLimit(format!("a page of over {PATH_BYTES_MAX} bytes")));
        }
        self.node(&input.read_vec(offset, bytes as usize)?.into(), offset)?;
        self.path.pop();
        Ok(())
    }

    /// `offset` is where `node` is in the file.
    fn node(&mut self, node: &Bytes, offset: u64) -> Result<(), FileError> {
        let Header { kind, elements, .. } = Header::decode(node)?;
        ensure(kind == LEAF || (kind == BRANCH && elements > 0), "a page is of the wrong kind")?;
        let elements_end = HEADER_BYTES + usize::from(elements) * ELEMENT_BYTES;
        ensure(elements_end <= node.len(), "a page has too many rows")?;
        let mut start = elements_end;
        for at in (HEADER_BYTES..elements_end).step_by(ELEMENT_BYTES) {
            let mut fields = &node[at..at + ELEMENT_BYTES];
            let flags = if kind == LEAF { fields.get_u32_le() } else { 0 };
            // Pages have no checksums. This check finds a changed count or length.
            ensure(at + fields.get_u32_le() as usize == start, "a row is out of place")?;
            let key_end = start + fields.get_u32_le() as usize;
            let end = key_end + if kind == LEAF { fields.get_u32_le() as usize } else { 0 };
            ensure(end <= node.len(), "a row ends outside its page")?;
            let key = node.slice(start..key_end);
            ensure(key > self.last_key && key >= self.separator, "its rows are out of order")?;
            if kind == LEAF {
                key[..].clone_into(&mut self.last_key);
                let (value, offset) = (node.slice(key_end..end), offset + key_end as u64);
                (self.visit)(Row { key, value, offset, is_bucket: flags == BUCKET_FLAG })?;
            } else {
                self.separator = key;
                self.page(fields.get_u64_le())?;
            }
            start = end;
        }
        Ok(())
    }
}
