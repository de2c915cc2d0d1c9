//! Writes a node's queued log lines, and reports the dropped ones where they are missing.

use std::io::{self, ErrorKind, Write};

/// The destination of the log's queue.
pub(super) struct LogOutput<W> {
    out: W,
    /// Formats the line that reports this many dropped lines.
    notice: fn(u64) -> String,
    /// How many dropped lines have been reported.
    reported: u64,
    /// The output ends in the middle of a line.
    is_torn: bool,
}

impl<W: Write> LogOutput<W> {
    pub(super) fn new(out: W, notice: fn(u64) -> String) -> Self {
        Self { out, notice, reported: 0, is_torn: false }
    }

    /// Writes `text`. If the total of `dropped` lines has grown, a notice comes first.
    pub(super) fn write(&mut self, text: &str, dropped: u64) -> io::Result<()> {
        if self.is_torn {
            self.write_all("\n")?;
        }
        if dropped > self.reported {
            let notice = (self.notice)(dropped - self.reported);
            self.write_all(&notice)?;
            self.reported = dropped;
        }
        self.write_all(text)
    }

    /// As [`Write::write_all`], which does not tell how far a failed write got.
    fn write_all(&mut self, text: &str) -> io::Result<()> {
        let mut rest = text.as_bytes();
        while !rest.is_empty() {
            match self.out.write(rest) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => {
                    self.is_torn = rest[count - 1] != b'\n';
                    rest = &rest[count..];
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Disk {
        text: Vec<u8>,
        size: usize,
    }

    impl Write for Disk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            match bytes.len().min(self.size - self.text.len()) {
                0 => Err(ErrorKind::StorageFull.into()),
                count => self.text.write(&bytes[..count]),
            }
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn dropped_lines_are_reported_once_on_a_line_of_their_own() {
        for (size, before) in [(4, "one\n"), (6, "one\ntw\n")] {
            let disk = Disk { text: Vec::new(), size };
            let mut log = LogOutput::new(disk, |count| format!("{count} dropped\n"));
            log.write("one\n", 0).unwrap();
            log.write("two\n", 0).unwrap_err();
            log.write("three\n", 1).unwrap_err();
            log.out.size = 100;
            for (text, dropped) in [("four\n", 2), ("five\n", 2), ("seven\n", 3)] {
                log.write(text, dropped).unwrap();
            }
            assert_eq!(
                String::from_utf8(log.out.text).unwrap(),
                format!("{before}2 dropped\nfour\nfive\n1 dropped\nseven\n")
            );
        }
    }
}
