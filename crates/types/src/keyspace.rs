//! Where the keyspaces of TiKV's API V2 lie among the keys (decision 0092).
//!
//! A client puts a *prefix* before each key: `r` for the raw API or `x` for transactions, and three bytes of the
//! keyspace's id. Transactional keys are stored like any others. Raw keys are stored encoded, because clients route them
//! so. A keyspace reserves both of its prefixes in both APIs, and V1 requests neither see nor write keys under them.

use bytes::Bytes;

use crate::{Cf, KeyRange, key, limits};

/// The keyspace that exists without being created.
pub const DEFAULT_NAME: &str = "DEFAULT";
/// Maximum length of a name, in bytes.
pub const NAME_BYTES_MAX: usize = 64;
/// The length of a prefix.
pub const PREFIX_BYTES: usize = 4;
/// Maximum length of a raw key with its prefix: the longest whose encoding is a valid key.
pub const RAW_KEY_BYTES_MAX: usize = limits::KEY_BYTES_MAX / 9 * 8 - 1;
/// The lowest epoch version of a range that may hold a keyspace. Splits and merges never lower the version of a key.
pub const FENCED_VERSION: u64 = 1_000_000_000;
/// The error code for a keyspace that does not exist, or is not enabled.
pub const NOT_FOUND_CODE: &str = "CW-KEYSPACE-NOT-FOUND";
/// The error code of a cluster with older nodes.
pub const UNSUPPORTED_CODE: &str = "CW-KEYSPACE-UNSUPPORTED";
/// The first byte of every id but that of `DEFAULT`. It occurs neither in UTF-8 nor at the start of a small integer.
const NAMED: u8 = 0xC1;

/// One of the two APIs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Mode {
    /// The raw API.
    Raw = b'r',
    /// Transactions.
    Txn = b'x',
}

impl Mode {
    /// Both, in key order.
    pub const ALL: [Self; 2] = [Self::Raw, Self::Txn];

    /// The plain keys of all keyspaces that a cluster can have.
    pub fn areas(self) -> [KeyRange; 2] {
        let bounds: [(&'static [u8], &'static [u8]); 2] = match self {
            Self::Raw => [(b"r\0\0\0", b"r\0\0\x01"), (b"r\xC1", b"r\xC2")],
            Self::Txn => [(b"x\0\0\0", b"x\0\0\x01"), (b"x\xC1", b"x\xC2")],
        };
        bounds.map(|(start, end)| KeyRange::new(start, end))
    }
}

/// True if a keyspace could have a row or a key within `span`, whose bounds are plain or encoded.
pub fn may_overlap(span: &KeyRange) -> bool {
    Mode::ALL.into_iter().flat_map(Mode::areas).any(|area| area.overlaps(span))
}

/// Checks the name of a keyspace.
///
/// # Errors
/// What a name looks like.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    match (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        true => Ok(()),
        false => {
            Err(format!("a keyspace's name has 1 to {NAME_BYTES_MAX} letters, digits, - and _"))
        }
    }
}

/// The id of a keyspace: 24 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyspaceId(pub u32);

impl KeyspaceId {
    /// The id of `DEFAULT`, which client-java assumes.
    pub const DEFAULT: Self = Self(0);

    /// The ids for a new keyspace, in the order in which to try them. They depend on the name, so that keyspaces of
    /// different clusters rarely collide in a restore.
    pub fn candidates(name: &str) -> impl Iterator<Item = Self> + use<> {
        let mix =
            |hash: u16, byte: u8| (hash ^ u16::from(byte)).wrapping_mul(40_503).rotate_left(5);
        let first = name.bytes().fold(0, mix);
        let id = move |step| Self(u32::from(NAMED) << 16 | u32::from(first.wrapping_add(step)));
        (0..=u16::MAX).map(id).filter(|id| id.is_assignable())
    }

    /// True if a cluster can have this id. After a last byte of `FF`, shorter keys would precede the next prefix.
    pub fn is_assignable(self) -> bool {
        matches!(self.0.to_be_bytes(), [0, 0, 0, 0] | [0, NAMED, _, 0..=0xFE])
    }

    /// The keyspace that would reserve the plain `key`, if a cluster can have one.
    pub fn of_key(key: &[u8]) -> Option<Self> {
        Prefix::of_key(key).map(|prefix| prefix.id).filter(|id| id.is_assignable())
    }

    /// Its prefix for one API.
    pub const fn prefix(self, mode: Mode) -> Prefix {
        Prefix { mode, id: self }
    }

    /// The plain keys that it reserves.
    pub fn spans(self) -> [KeyRange; 2] {
        Mode::ALL.map(|mode| self.prefix(mode).span())
    }

    /// The rows of `cf` that it reserves.
    pub fn rows(self, cf: Cf) -> [KeyRange; 2] {
        match cf {
            Cf::Raw | Cf::RawLock | Cf::RawWrite => self.spans(),
            _ => Mode::ALL.map(|mode| self.prefix(mode).encoded_span()),
        }
    }
}

/// What the keys of one API in one keyspace start with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prefix {
    /// The API.
    pub mode: Mode,
    /// The keyspace.
    pub id: KeyspaceId,
}

impl Prefix {
    /// The prefix of the plain `key`, if it has the form of one.
    pub fn of_key(key: &[u8]) -> Option<Self> {
        let &[first, high, middle, low] = key.first_chunk::<PREFIX_BYTES>()?;
        let mode = Mode::ALL.into_iter().find(|mode| *mode as u8 == first)?;
        Some(Self { mode, id: KeyspaceId(u32::from_be_bytes([0, high, middle, low])) })
    }

    /// The prefix under which all of the plain `spans` lie, if there is one.
    pub fn of_spans(spans: &[KeyRange]) -> Option<Self> {
        let prefix = Self::of_key(&spans.first()?.start)?;
        let whole = prefix.span();
        spans.iter().all(|span| whole.covers(span)).then_some(prefix)
    }

    fn number(self) -> u32 {
        u32::from(self.mode as u8) << 24 | self.id.0 & 0xFF_FFFF
    }

    /// `key` with this prefix.
    pub fn add_to(self, key: &[u8]) -> Bytes {
        [&self.number().to_be_bytes()[..], key].concat().into()
    }

    /// `key` without this prefix; `None` if it lacks it.
    pub fn strip(self, key: &Bytes) -> Option<Bytes> {
        key.starts_with(&self.number().to_be_bytes()).then(|| key.slice(PREFIX_BYTES..))
    }

    /// The plain keys with this prefix.
    pub fn span(self) -> KeyRange {
        KeyRange::new(self.add_to(&[]), (self.number() + 1).to_be_bytes().to_vec())
    }

    /// Their encodings.
    pub fn encoded_span(self) -> KeyRange {
        let span = self.span();
        KeyRange::new(key::encode(&span.start), key::encode(&span.end))
    }

    /// The keys of `span`, each with this prefix.
    pub fn add_to_span(self, span: &KeyRange) -> KeyRange {
        let end = if span.end.is_empty() { self.span().end } else { self.add_to(&span.end) };
        KeyRange { start: self.add_to(&span.start), end }
    }

    /// The keys of `span` that have this prefix, each without it; `None` if there are none.
    pub fn strip_from_span(self, span: &KeyRange) -> Option<KeyRange> {
        let inside = Some(span.intersection(&self.span())).filter(|it| !it.is_empty())?;
        let end = self.strip(&inside.end).unwrap_or_default();
        Some(KeyRange { start: self.strip(&inside.start)?, end })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Timestamp;

    #[test]
    fn a_keyspace_reserves_exactly_the_keys_with_its_prefixes() {
        let tails: [&[u8]; 9] = [
            b"",
            b"\0",
            b"\0\0",
            b"\0\0\0",
            b"\0\0\0k",
            b"\0\0\x01",
            b"\xC1\x05",
            b"\xC1\x05\0",
            b"\xC1\x05\0k",
        ];
        for id in [KeyspaceId::DEFAULT, KeyspaceId(0xC1_0500), KeyspaceId(0xC1_04FE)] {
            for plain in
                tails.iter().flat_map(|tail| [b"r", b"x"].map(|it| [&it[..], tail].concat()))
            {
                let has = |cf, row: &[u8]| id.rows(cf).iter().any(|span| span.contains(row));
                let is_own = KeyspaceId::of_key(&plain) == Some(id);
                assert_eq!(has(Cf::Raw, &plain), is_own, "{plain:?}");
                assert_eq!(has(Cf::Write, &key::encode_versioned(&plain, Timestamp(1))), is_own);
                assert!(!is_own || has(Cf::Raw, &key::encode(&plain)));
            }
        }
    }

    #[test]
    fn every_candidate_lies_in_an_area() {
        assert_eq!(KeyspaceId::candidates("shop").count(), 255 * 256);
        for id in KeyspaceId::candidates("shop").step_by(97) {
            assert!(Mode::Txn.areas()[1].covers(&id.prefix(Mode::Txn).encoded_span()));
        }
        assert!(key::encoded_len(RAW_KEY_BYTES_MAX) <= limits::KEY_BYTES_MAX);
        assert!(key::encoded_len(RAW_KEY_BYTES_MAX + 1) > limits::KEY_BYTES_MAX);
    }

    #[test]
    fn spans_keep_their_open_ends() {
        let prefix = KeyspaceId(7).prefix(Mode::Txn);
        for span in [KeyRange::all(), KeyRange::new("a", ""), KeyRange::new("", "b")] {
            assert_eq!(prefix.strip_from_span(&prefix.add_to_span(&span)), Some(span));
        }
        assert_eq!(prefix.strip_from_span(&KeyRange::new("a", "z")), Some(KeyRange::all()));
        assert_eq!(prefix.strip_from_span(&KeyRange::new("a", prefix.add_to(b""))), None);
    }
}
