//! Finds the rows that share a key, however far apart they are.
//!
//! This is an external merge sort. When the keys in memory reach a limit, they go to an unnamed temporary file as a
//! sorted run. At the end of the input, a merge of all runs brings equal keys together.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use bytes::Bytes;

use super::tally::Tally;
use super::{Warnings, shown};

/// The memory for the keys of one run.
const RUN_BYTES_MAX: usize = 4 << 20;
/// Limits the temporary file to 2 GiB, which is at least 30 million keys of 16 bytes.
const RUNS_MAX: usize = 512;

/// A column family, a key and a line.
type Entry = (u8, Bytes, u64);

pub(super) struct Repeats {
    run_bytes_max: usize,
    entries: Vec<Entry>,
    bytes: usize,
    file: Option<File>,
    runs: Vec<Range<u64>>,
    /// While the keys ascend, as those of an export do, none is a repeat.
    ascends: bool,
    last: (u8, Bytes),
    /// The last line whose key was kept, and why the later ones were not.
    stopped: Option<(u64, io::Error)>,
}

impl Default for Repeats {
    fn default() -> Self {
        Self {
            run_bytes_max: RUN_BYTES_MAX,
            entries: Vec::new(),
            bytes: 0,
            file: None,
            runs: Vec::new(),
            ascends: true,
            last: (0, Bytes::new()),
            stopped: None,
        }
    }
}

impl Repeats {
    pub(super) fn add(&mut self, family: u8, key: &Bytes, line: u64) {
        if self.ascends {
            let next = (family, key.clone());
            self.ascends = self.last < next;
            self.last = next;
        }
        if self.stopped.is_some() {
            return;
        }
        self.entries.push((family, key.clone(), line));
        self.bytes += size_of::<Entry>() + key.len();
        if self.bytes >= self.run_bytes_max {
            self.stopped = self.write_run().err().map(|error| (line, error));
        }
    }

    pub(super) fn report(mut self, warnings: &mut Warnings) {
        if self.ascends {
            return;
        }
        let mut repeats = Tally::default();
        if let Err(error) = self.merge(&mut repeats) {
            self.stopped = Some((1, error));
        }
        warnings.extend(repeats.warning());
        warnings.extend(self.stopped.map(|(line, error)| {
            format!("the rows after line {line} were not checked for repeated keys: {error}")
        }));
    }

    fn write_run(&mut self) -> io::Result<()> {
        if self.runs.len() == RUNS_MAX {
            return Err(io::Error::other("the input has too many keys"));
        }
        self.entries.sort_unstable();
        let mut run = Vec::with_capacity(self.bytes);
        for (family, key, line) in &self.entries {
            run.push(*family);
            run.extend((key.len() as u32).to_le_bytes());
            run.extend(line.to_le_bytes());
            run.extend_from_slice(key);
        }
        let failed = |error| io::Error::other(format!("cannot write a file in TMPDIR: {error}"));
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(tempfile::tempfile().map_err(failed)?),
        };
        file.write_all(&run).map_err(failed)?;
        let start = self.runs.last().map_or(0, |run| run.end);
        self.runs.push(start..start + run.len() as u64);
        self.entries.clear();
        self.bytes = 0;
        Ok(())
    }

    fn merge(&mut self, repeats: &mut Tally) -> io::Result<()> {
        self.entries.sort_unstable();
        let mut runs: Vec<Box<dyn Iterator<Item = io::Result<Entry>>>> =
            vec![Box::new(self.entries.drain(..).map(Ok))];
        if let Some(file) = &self.file {
            for range in &self.runs {
                let mut run = BufReader::new(Run(file, range.clone()));
                runs.push(Box::new(std::iter::from_fn(move || read_entry(&mut run).transpose())));
            }
        }
        let mut heads = BinaryHeap::new();
        for (index, run) in runs.iter_mut().enumerate() {
            heads.extend(run.next().transpose()?.map(|entry| Reverse((entry, index))));
        }
        let mut previous = Entry::default();
        while let Some(Reverse((entry, index))) = heads.pop() {
            if (entry.0, &entry.1) == (previous.0, &previous.1) {
                repeats.add(entry.2, || {
                    let (key, line) = (shown(&entry.1), previous.2);
                    format!("the key {key} is also on line {line}, and only its last row is kept")
                });
            }
            previous = entry;
            heads.extend(runs[index].next().transpose()?.map(|entry| Reverse((entry, index))));
        }
        Ok(())
    }
}

/// The unread part of a run.
struct Run<'f>(&'f File, Range<u64>);

impl Read for Run<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = (self.1.end - self.1.start).min(buffer.len() as u64) as usize;
        self.0.read_exact_at(&mut buffer[..count], self.1.start)?;
        self.1.start += count as u64;
        Ok(count)
    }
}

fn read_entry(run: &mut impl BufRead) -> io::Result<Option<Entry>> {
    if run.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut head = [0; 13];
    run.read_exact(&mut head)?;
    let [family, a, b, c, d, line @ ..] = head;
    let mut key = vec![0; u32::from_le_bytes([a, b, c, d]) as usize];
    run.read_exact(&mut key)?;
    Ok(Some((family, key.into(), u64::from_le_bytes(line))))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The warnings for one key on each line, in runs of two keys.
    fn warnings(keys: impl Iterator<Item = usize>) -> Vec<String> {
        let mut repeats = Repeats { run_bytes_max: 2 * size_of::<Entry>(), ..Repeats::default() };
        for (key, line) in keys.zip(1..) {
            repeats.add(0, &format!("{key:04}").into(), line);
            assert!(repeats.entries.len() <= 2);
        }
        let mut warnings = Warnings::new();
        repeats.report(&mut warnings);
        warnings.into_iter().collect()
    }

    #[test]
    fn a_repeat_is_found_in_another_run() {
        let expected = "line 101: the key \"0090\" is also on line 10, and only its last row is kept \
                        (3 such rows, on lines 101, 103, 104)";
        assert_eq!(warnings((0..100).rev().chain([90, 500, 3, 90, 501])), [expected]);
        assert_eq!(warnings((0..100).rev()), [""; 0]);
        assert!(
            warnings([7; 50].into_iter())[0]
                .ends_with("(49 such rows, on lines 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, ...)")
        );
    }

    #[test]
    fn the_limit_is_reported_unless_the_keys_ascend() {
        assert_eq!(warnings(0..3 * RUNS_MAX), [""; 0]);
        let found = warnings([5].into_iter().chain(0..3 * RUNS_MAX));
        assert!(found[0].starts_with("line 7: the key \"0005\" is also on line 1"), "{found:?}");
        assert!(found[1].starts_with("the rows after line 1026 were not checked"), "{found:?}");
    }
}
