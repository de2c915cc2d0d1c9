//! Keeps user keys out of logs and error texts.
//!
//! Diagnostics print keys through [`Shown`]. Under redaction it prints a keyed hash and the length, so the lines about
//! one key can still be matched. The hash key is random and is never stored: a reader cannot confirm a guess by hashing
//! it, and hashes from different processes are unrelated.

use std::cell::Cell;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::tuple_text::Readable;

static ENABLED: AtomicBool = AtomicBool::new(false);
/// Seeded by the operating system, because a `Runtime`'s randomness may be predictable.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

thread_local! {
    /// True inside [`forced`].
    static IS_FORCED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `format` with redaction on for this thread, whatever the setting of the process.
pub fn forced<T>(format: impl FnOnce() -> T) -> T {
    let before = IS_FORCED.replace(true);
    let formatted = format();
    IS_FORCED.set(before);
    formatted
}

/// Turns redaction on or off for the whole process. It is off at the start.
pub fn set_enabled(enabled: bool) {
    ENABLED.store(enabled, Ordering::Relaxed);
}

/// True while keys are redacted.
pub fn is_enabled() -> bool {
    ENABLED.load(Ordering::Relaxed) || IS_FORCED.get()
}

/// Displays a key in a diagnostic: as a tuple or as escaped ASCII, or under redaction as `<HASH:LENGTH>`. An empty key
/// stays empty.
///
/// Do not use it for output that a program reads back.
#[derive(Clone, Copy)]
pub struct Shown<'a>(pub &'a [u8]);

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_key(f, self.0, is_enabled().then(|| &*HASHER))
    }
}

impl fmt::Debug for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Writes `key`, redacted if there is a hasher.
fn write_key(out: &mut impl fmt::Write, key: &[u8], hasher: Option<&RandomState>) -> fmt::Result {
    match hasher {
        Some(hasher) if !key.is_empty() => {
            write!(out, "<{:016x}:{}>", hasher.hash_one(key), key.len())
        }
        _ => write!(out, "{}", Readable(key)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(key: &[u8], hasher: Option<&RandomState>) -> String {
        let mut out = String::new();
        write_key(&mut out, key, hasher).unwrap();
        out
    }

    #[test]
    fn keys_are_escaped_by_default() {
        assert_eq!(Shown(b"a\n\xFF").to_string(), r"a\n\xff");
    }

    #[test]
    fn forced_redaction_ends_with_its_scope() {
        assert!(forced(|| Shown(b"secret").to_string()).ends_with(":6>"));
        assert_eq!(Shown(b"secret").to_string(), "secret");
    }

    #[test]
    fn a_redacted_key_shows_only_its_hash_and_length() {
        let hasher = RandomState::new();
        let redacted = |key: &[u8]| text(key, Some(&hasher));
        let shown = redacted(b"secret");
        let hash = shown.strip_prefix('<').unwrap().strip_suffix(":6>").unwrap();
        assert!(hash.len() == 16 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()), "{shown}");
        assert_eq!(shown, redacted(b"secret"));
        assert_ne!(shown, redacted(b"secres"));
        assert_ne!(shown, text(b"secret", Some(&RandomState::new())));
        assert_eq!(redacted(b""), "");
    }

    #[test]
    fn a_tuple_is_readable_unless_it_is_redacted() {
        let shown = || Shown(b"\x02user\x00\x150").to_string();
        assert_eq!(shown(), r#"("user", 48)"#);
        assert!(forced(shown).ends_with(":8>") && !forced(shown).contains("user"));
    }
}
