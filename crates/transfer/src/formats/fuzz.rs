//! Fuzzes the reader with any file, and the writer with any row. Their buffers exceed the fuzzer's memory limit.

use clap::ValueEnum;
use cribwork_fuzz::{Shape, target};

use super::tests::{layouts, read, row, write};
use crate::FileFormat;

#[test]
fn imported_files() {
    let seeds = layouts().into_iter().map(|(_, text, _)| text);
    let words = ["\"", "\r", "\u{feff}", "\\", "value_hex", "ttl", "\"kvs\":[", "Total,"];
    target("imported_files").seeds(seeds).words(words).memory_unbounded().run(|bytes| {
        let rows = read(bytes, "");
        // The reader finds the ends of objects itself, so the library gives a second opinion.
        if rows.is_ok() && bytes.is_ascii() && matches!(bytes, [b'{' | b'[', 1..=0x7F, ..]) {
            let mut values =
                serde_json::Deserializer::from_slice(bytes).into_iter::<serde::de::IgnoredAny>();
            assert!(values.all(|value| value.is_ok()) || bytes.contains(&b'\x0c'));
        }
        Shape::decoded(&rows, Vec::len)
    });
}

#[test]
fn exported_rows() {
    let seeds =
        ["=1+1", "a;@b\n-c", "'=", " \"x\",\t", "007", r#"{"a":[1,"b c"]}"#, "Total", "\u{feff}"];
    target("exported_rows").seeds(seeds).words(seeds).length_max(256).memory_unbounded().run(
        |bytes| {
            let rows =
                [row("key", bytes), row(if bytes.is_empty() { &b" "[..] } else { bytes }, "")];
            for format in FileFormat::value_variants() {
                let text = write(&rows, *format, true).unwrap();
                assert_eq!(read(&text, "").unwrap(), rows, "{text}");
            }
            // A spreadsheet that expects semicolons sees no quoted cells.
            let csv = write(&rows, FileFormat::Csv, false).unwrap();
            let is_number =
                String::from_utf8_lossy(bytes).replace(['.', ',', '%'], "").parse::<f64>().is_ok();
            for cell in csv.split([';', '\t', '\r', '\n']) {
                assert!(
                    is_number
                        || !cell.trim_start_matches(['"', ' ']).starts_with(['=', '+', '-', '@']),
                    "{csv}"
                );
            }
            Shape::of(&(csv.contains('\''), csv.contains("0x"), csv.lines().count().min(8)))
        },
    );
}
