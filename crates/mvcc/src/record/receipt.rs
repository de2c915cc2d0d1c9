//! The receipt that a lock or a commit record may end with.
//!
//! Both formats have their flags in the third byte. If bit 2 is set, the last 16 bytes are the receipt: the id by which
//! a repeat of the transaction is recognised. Commands handle it through [`Stored`](super::stored::Stored).

use bytes::Bytes;

/// The id of a transaction, which its caller has chosen.
pub type Receipt = [u8; 16];

pub(super) const FLAGS_AT: usize = 2;
pub(super) const FLAG: u8 = 1 << 2;

/// The receipt of an encoded lock or record.
pub(crate) fn of(row: &[u8]) -> Option<Receipt> {
    row.last_chunk().copied().filter(|_| row[FLAGS_AT] & FLAG != 0)
}

/// Adds `receipt` to an encoded lock or record that has none.
pub(super) fn attach(row: Bytes, receipt: Option<Receipt>) -> Bytes {
    let Some(receipt) = receipt else { return row };
    let mut row = [&row[..], &receipt].concat();
    row[FLAGS_AT] |= FLAG;
    row.into()
}

/// The length of an encoded lock or record without its receipt. It is 0 if the receipt is cut off.
pub(super) fn start(row: &[u8]) -> usize {
    match row.get(FLAGS_AT).is_some_and(|flags| flags & FLAG != 0) {
        true => row.len().saturating_sub(size_of::<Receipt>()),
        false => row.len(),
    }
}
