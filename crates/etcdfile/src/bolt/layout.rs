//! The headers of nodes, and the meta pages.

use std::hash::Hasher;

use bytes::{Buf, BufMut};

use crate::error::{FileError, ensure};

pub(super) const HEADER_BYTES: usize = 16;
pub(super) const ELEMENT_BYTES: usize = 16;
pub(super) const BUCKET_HEADER_BYTES: usize = 16;
/// The used part of a meta page, with its header.
pub(super) const META_BYTES: usize = 80;

/// The kinds of nodes.
pub(super) const BRANCH: u16 = 0x01;
pub(super) const LEAF: u16 = 0x02;
const META: u16 = 0x04;
const FREE_LIST: u16 = 0x10;
/// The flag of a leaf element whose value is a bucket.
pub(super) const BUCKET_FLAG: u32 = 1;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
const PAGE_BYTES_MIN: usize = 512;
const PAGE_BYTES_MAX: usize = 64 << 10;
/// A written file has its empty free list here, and its trees after it.
pub(super) const FREE_LIST_PAGE: u64 = 2;

pub(super) struct Header {
    pub(super) page: u64,
    pub(super) kind: u16,
    pub(super) elements: u16,
    pub(super) further_pages: u32,
}

impl Header {
    pub(super) fn decode(mut node: &[u8]) -> Result<Self, FileError> {
        ensure(node.len() >= HEADER_BYTES, "a page has no header")?;
        Ok(Self {
            page: node.get_u64_le(),
            kind: node.get_u16_le(),
            elements: node.get_u16_le(),
            further_pages: node.get_u32_le(),
        })
    }

    pub(super) fn encode(&self, output: &mut Vec<u8>) {
        output.put_u64_le(self.page);
        output.put_u16_le(self.kind);
        output.put_u16_le(self.elements);
        output.put_u32_le(self.further_pages);
    }
}

/// The content of a meta page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) page_bytes: usize,
    pub(super) root: u64,
    pub(super) pages: u64,
    pub(super) transaction: u64,
}

impl Meta {
    /// The size of the database. Its file may be longer.
    pub(crate) fn size(&self) -> u64 {
        self.pages.saturating_mul(self.page_bytes as u64)
    }

    /// `page` is the start of a meta page, as far as the file has it.
    pub(super) fn decode(page: &[u8]) -> Result<Self, FileError> {
        let mut fields = page.get(HEADER_BYTES..).unwrap_or_default();
        let magic = fields.try_get_u32_le().unwrap_or(0);
        if magic != MAGIC {
            return Err(FileError::Foreign(match page {
                [] => "it is empty",
                [0x1F, 0x8B, ..] | [0x28, 0xB5, 0x2F, 0xFD, ..] | [b'P', b'K', 3, 4, ..] => {
                    "it is compressed, so unpack it first"
                }
                _ if magic.swap_bytes() == MAGIC => "it is from a big-endian machine",
                _ => "it has no bbolt header",
            }));
        }
        if page.len() < META_BYTES {
            return Err(FileError::Truncated {
                found: page.len() as u64,
                expected: META_BYTES as u64,
            });
        }
        let [version, page_bytes, _flags] = [(); 3].map(|()| fields.get_u32_le());
        let [root, _sequence, _free_list, pages, transaction, sum] =
            [(); 6].map(|()| fields.get_u64_le());
        ensure(sum == checksum(page), "its header does not match its checksum")?;
        if version != VERSION {
            return Err(FileError::Foreign("its version of bbolt's format is unknown"));
        }
        let page_bytes = page_bytes as usize;
        let is_usual = (PAGE_BYTES_MIN..=PAGE_BYTES_MAX).contains(&page_bytes);
        ensure(is_usual && page_bytes.is_power_of_two() && pages > 2, "its size is impossible")?;
        Ok(Self { page_bytes, root, pages, transaction })
    }

    /// The pages that precede the trees: both meta pages, and the free list.
    pub(crate) fn first_pages(&self) -> Vec<u8> {
        let mut output = Vec::new();
        for page in 0..FREE_LIST_PAGE {
            let start = output.len();
            Header { page, kind: META, elements: 0, further_pages: 0 }.encode(&mut output);
            for field in [MAGIC, VERSION, self.page_bytes as u32, 0] {
                output.put_u32_le(field);
            }
            for field in [self.root, 0, FREE_LIST_PAGE, self.pages, self.transaction + page] {
                output.put_u64_le(field);
            }
            output.put_u64_le(checksum(&output[start..]));
            output.resize(start + self.page_bytes, 0);
        }
        Header { page: FREE_LIST_PAGE, kind: FREE_LIST, elements: 0, further_pages: 0 }
            .encode(&mut output);
        output.resize(output.len().next_multiple_of(self.page_bytes), 0);
        output
    }
}

fn checksum(meta_page: &[u8]) -> u64 {
    let mut hasher = fnv::FnvHasher::default();
    hasher.write(&meta_page[HEADER_BYTES..META_BYTES - size_of::<u64>()]);
    hasher.finish()
}
