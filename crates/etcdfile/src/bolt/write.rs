//! Builds a database from sorted rows, front to back. A node is written as soon as it is full, so children precede
//! their parents, and only one node of each level is in memory.

use std::collections::BTreeMap;

use bytes::BufMut;

use super::layout::{
    BRANCH, BUCKET_FLAG, ELEMENT_BYTES, FREE_LIST_PAGE, HEADER_BYTES, Header, LEAF, Meta,
};

/// A leaf is filled up to this many pages. With one, a value of just over half a page would waste the rest.
const LEAF_PAGES: usize = 8;

#[derive(Default)]
struct Node {
    /// Keys and values. A value of a branch is the child's page number.
    rows: Vec<(Vec<u8>, Vec<u8>)>,
    bytes: usize,
}

pub(crate) struct Builder {
    page_bytes: usize,
    next_page: u64,
    /// The unwritten node of each level of the current bucket, from the leaf up.
    levels: Vec<Node>,
    /// The flags of its leaf elements.
    flags: u32,
    /// The root pages of the finished buckets.
    buckets: BTreeMap<&'static str, u64>,
    /// The pages that the caller has not taken yet. The first follows [`Meta::first_pages`].
    pub(crate) output: Vec<u8>,
}

impl Builder {
    pub(crate) fn new(page_bytes: usize) -> Self {
        let (flags, buckets, output) = Default::default();
        let levels = vec![Node::default()];
        Self { page_bytes, next_page: FREE_LIST_PAGE + 1, levels, flags, buckets, output }
    }

    /// Adds a row to the current bucket. Its key must be above the one before.
    pub(crate) fn put(&mut self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        self.push(0, (key.into(), value.into()));
    }

    /// Names the current bucket, and starts the next.
    pub(crate) fn end_bucket(&mut self, name: &'static str) {
        let root = self.end_tree();
        self.buckets.insert(name, root);
    }

    /// Writes the root bucket.
    pub(crate) fn finish(&mut self) -> Meta {
        self.flags = BUCKET_FLAG;
        for (name, root) in std::mem::take(&mut self.buckets) {
            self.put(name, [root, 0].map(u64::to_le_bytes).concat());
        }
        let root = self.end_tree();
        Meta { page_bytes: self.page_bytes, root, pages: self.next_page, transaction: 0 }
    }

    fn push(&mut self, level: usize, row: (Vec<u8>, Vec<u8>)) {
        if level == self.levels.len() {
            self.levels.push(Node::default());
        }
        let (node, is_leaf) = (&mut self.levels[level], level == 0);
        let bytes = ELEMENT_BYTES + row.0.len() + if is_leaf { row.1.len() } else { 0 };
        let (pages, rows_min) = if is_leaf { (LEAF_PAGES, 1) } else { (1, 3) };
        if HEADER_BYTES + node.bytes + bytes > pages * self.page_bytes
            && node.rows.len() >= rows_min
        {
            // bbolt panics when it rebalances an only child, so the next branch starts with two.
            let kept = node.rows.pop_if(|_| !is_leaf);
            self.add_to_parent(level);
            kept.into_iter().for_each(|row| self.push(level, row));
        }
        self.levels[level].bytes += bytes;
        self.levels[level].rows.push(row);
    }

    fn add_to_parent(&mut self, level: usize) {
        let first_key = self.levels[level].rows[0].0.clone();
        let page = self.write(level);
        self.push(level + 1, (first_key, page.to_le_bytes().into()));
    }

    /// Returns the root page.
    fn end_tree(&mut self) -> u64 {
        let mut level = 0;
        while level + 1 < self.levels.len() {
            self.add_to_parent(level);
            level += 1;
        }
        let root = self.write(level);
        self.levels.truncate(1);
        root
    }

    /// Writes and empties the node of `level`, and returns its page.
    fn write(&mut self, level: usize) -> u64 {
        let (rows, is_leaf) = (std::mem::take(&mut self.levels[level]).rows, level == 0);
        let (mut elements, mut data) = (Vec::new(), Vec::<&[u8]>::new());
        let mut end = rows.len() * ELEMENT_BYTES;
        for (key, value) in &rows {
            let place = [(end - elements.len()) as u32, key.len() as u32].map(u32::to_le_bytes);
            data.push(key);
            end += key.len();
            if is_leaf {
                elements.put_u32_le(self.flags);
                elements.put_slice(place.as_flattened());
                elements.put_u32_le(value.len() as u32);
                data.push(value);
                end += value.len();
            } else {
                elements.put_slice(place.as_flattened());
                elements.put_slice(value);
            }
        }
        let (page, pages) = (self.next_page, (HEADER_BYTES + end).div_ceil(self.page_bytes));
        let (output, kind) = (&mut self.output, if is_leaf { LEAF } else { BRANCH });
        let padded = output.len() + pages * self.page_bytes;
        Header { page, kind, elements: rows.len() as u16, further_pages: pages as u32 - 1 }
            .encode(output);
        output.put_slice(&elements);
        data.into_iter().for_each(|bytes| output.put_slice(bytes));
        output.resize(padded, 0);
        self.next_page += pages as u64;
        page
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bolt::Database;

    #[test]
    fn a_tree_of_any_size_is_read_back_and_has_no_branch_with_one_child() {
        for count in 0..70_u8 {
            let rows = Vec::from_iter((0..count).map(|it| (vec![it; 120], vec![it; 2500])));
            let mut builder = Builder::new(512);
            rows.iter().cloned().for_each(|(key, value)| builder.put(key, value));
            builder.end_bucket("b");
            let file = [builder.finish().first_pages(), builder.output].concat();
            let mut rest = &file[..];
            while let Ok(header) = Header::decode(rest) {
                assert!(header.kind != BRANCH || header.elements > 1, "{count} rows");
                rest = &rest[512 * (1 + header.further_pages as usize)..];
            }
            let mut found = Vec::new();
            let read = Database::open(Box::new(file)).unwrap().each_row("b", |row| {
                found.push((row.key.to_vec(), row.value.to_vec()));
                Ok(())
            });
            assert!(read.is_ok() && found == rows, "{count} rows: {read:?}");
        }
    }
}
