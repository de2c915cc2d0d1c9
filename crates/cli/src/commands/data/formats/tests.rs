//! Tables of files as people save them. Each gives the rows of the clean file, or the line and the cause of a problem.

use std::io::{Cursor, Read, Write};

use clap::{Parser, ValueEnum};

use super::*;
use crate::args::ExportOptions;
use crate::commands::data::Api;

const CSV: &str = "key,value\na,Zoë\nb,\"x, \"\"y\"\"\"\n";
const A: &str = r#"{"key":"a","value":"Zoë"}"#;
const B: &str = r#"{"key":"b","value":"x, \"y\""}"#;
const ETCD_A: &str =
    r#"{"key":"YQ==","create_revision":2,"mod_revision":2,"version":1,"value":"Wm/Dqw=="}"#;
const ETCD_B: &str =
    r#"{"key":"Yg==","create_revision":"3","mod_revision":"3","value":"eCwgInki"}"#;

#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    options: ImportOptions,
}

/// Returns one byte at a time, so that every token crosses the end of a buffer.
struct Trickle(Cursor<Vec<u8>>);

impl Read for Trickle {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        self.0.read(&mut buffer[..1])
    }
}

fn reader(source: impl Read + Send + 'static, flags: &str) -> Reader {
    let words = ["import"].into_iter().chain(flags.split_whitespace());
    let options =
        if flags.is_empty() { ImportOptions::default() } else { Flags::parse_from(words).options };
    Reader::new(Box::new(source), options)
}

fn drain(reader: &mut Reader) -> Result<Vec<Row>, String> {
    let rows: Result<Vec<_>, _> = std::iter::from_fn(|| reader.next().transpose()).collect();
    rows.map_err(|Problem { why, hint }| format!("line {}: {why}; {hint}", reader.line()))
}

pub(super) fn read(file: impl AsRef<[u8]>, flags: &str) -> Result<Vec<Row>, String> {
    drain(&mut reader(Cursor::new(file.as_ref().to_vec()), flags))
}

pub(super) fn write(rows: &[Row], format: FileFormat, documents: bool) -> std::io::Result<String> {
    let options = ExportOptions { format: Some(format), documents, ..ExportOptions::default() };
    let mut writer = Writer::new(Vec::new(), &options, Api::Raw(None))?;
    rows.iter().try_for_each(|row| writer.write(row))?;
    Ok(String::from_utf8(writer.finish()?).unwrap())
}

pub(super) fn row(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Row {
    Row {
        key: key.as_ref().to_vec().into(),
        value: value.as_ref().to_vec().into(),
        ..Row::default()
    }
}

fn clean() -> Result<Vec<Row>, String> {
    Ok(vec![row("a", "Zoë"), row("b", "x, \"y\"")])
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn zstandard(bytes: &[u8]) -> Vec<u8> {
    zstd::bulk::compress(bytes, 1).unwrap()
}

/// Layouts of the same two rows: a name, the text, and the flags that it needs.
pub(super) fn layouts() -> Vec<(&'static str, String, &'static str)> {
    let separated = |separator: &str| CSV.replacen(',', separator, 3);
    let indented = |json: &str| format!("{:#}\n", json.parse::<serde_json::Value>().unwrap());
    let etcd = format!(r#"{{"header":{{"revision":3}},"kvs":[{ETCD_A},{ETCD_B}],"count":2}}"#);
    vec![
        ("commas", CSV.into(), ""),
        ("semicolons", separated(";"), ""),
        ("tabs", separated("\t"), ""),
        ("bars", separated("|"), ""),
        ("colons", separated(":"), "--separator :"),
        ("a sep line", format!("sep=:\n{}", separated(":")), ""),
        ("spaces after separators", separated(", "), ""),
        ("a padded cell", CSV.replace("Zoë", " Zoë "), "--spaces trim"),
        ("tabs without quotes", "key\tvalue\na\tZoë\nb\tx, \"y\"\n".into(), ""),
        (
            "all quoted",
            CSV.replace("key,value\na,Zoë\nb", "\"key\",\"value\"\n\"a\",\"Zoë\"\n\"b\""),
            "",
        ),
        ("a title", format!("Users, 2030\n,\n{CSV}"), ""),
        ("comments", format!("# Exported: today\n#TYPE Object\n{CSV}"), ""),
        ("empty rows", CSV.replace('\n', "\n\n,\n  \n\"\",\"\"\n"), ""),
        ("an empty column after", CSV.replace('\n', ",\n"), ""),
        ("an empty column before", format!("\t{}", separated("\t").replace('\n', "\n\t")), ""),
        ("capitals and spaces", CSV.replace("key,value", "KEY ,Value "), ""),
        ("another order", "value;key\nZoë;a\nx, \"y\";b\n".into(), ""),
        ("another column", CSV.replace('\n', ",note\n"), "--ignore-unknown"),
        ("other names", CSV.replace("key,value", "id,name"), "--key-field id --value-field name"),
        ("no header", CSV.replace("key,value\n", ""), "--columns key,value"),
        ("JSON lines", format!("{A}\n{B}\n"), ""),
        ("blank lines", format!("\n{A}\n \n\n{B}\n\n"), ""),
        ("an array", format!("[{A},{B}]\n"), ""),
        ("several arrays", format!("[{A}]\n[]\n[{B}]\n"), ""),
        ("an indented array", indented(&format!("[{A},{B}]")), ""),
        ("indented objects", [indented(A), indented(B)].concat(), ""),
        (
            "PowerShell's names",
            format!("[{A},{B}]").replace("key", "Key").replace('ë', "\\u00eb"),
            "",
        ),
        ("etcdctl", format!("{etcd}\n{{\"header\":{{}}}}\n"), ""),
        ("etcdctl, indented", indented(&etcd), ""),
        ("etcdctl's pairs", format!("{ETCD_A}\n{ETCD_B}\n"), ""),
        ("only base64", format!("{ETCD_A}\n{ETCD_B}\n").replace("revision", "x"), "--format etcd"),
    ]
}

/// The ways to store a text: a name, the bytes, and the flags that they need.
fn saved(text: &str) -> Vec<(&'static str, Vec<u8>, &'static str)> {
    let utf16 = |text: &str, order: fn(u16) -> [u8; 2]| {
        text.encode_utf16().flat_map(order).collect::<Vec<_>>()
    };
    let marked = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let (start, end) = text.as_bytes().split_at(text.len() / 2);
    vec![
        ("LF", text.into(), ""),
        ("CRLF", text.replace('\n', "\r\n").into(), ""),
        ("CR", text.replace('\n', "\r").into(), ""),
        ("mixed line ends", text.replacen('\n', "\r\n", 1).into(), ""),
        ("no last line end", text.trim_end_matches('\n').into(), ""),
        ("UTF-8 with a mark", marked.as_str().into(), ""),
        ("UTF-16LE", utf16(&marked, u16::to_le_bytes), ""),
        ("UTF-16BE", utf16(&marked, u16::to_be_bytes), ""),
        ("UTF-16 without a mark", utf16(text, u16::to_le_bytes), ""),
        ("Windows", encoding_rs::WINDOWS_1252.encode(text).0.into_owned(), "--encoding cp1252"),
        ("Mac", encoding_rs::MACINTOSH.encode(text).0.into_owned(), "--encoding macintosh"),
        ("gzip", gzip(text.as_bytes()), ""),
        ("two gzip members", [gzip(start), gzip(end)].concat(), ""),
        ("two zstd frames", [zstandard(start), zstandard(end)].concat(), ""),
        ("UTF-16 in zstd", zstandard(&utf16(&marked, u16::to_le_bytes)), ""),
    ]
}

#[test]
fn every_layout_gives_the_clean_rows_however_it_is_saved() {
    for (layout, text, flags) in layouts() {
        for (way, bytes, more) in saved(&text) {
            assert_eq!(read(bytes, &format!("{flags} {more}")), clean(), "{layout}, {way}");
        }
        let mut trickling = reader(Cursor::new(text.clone()), flags);
        trickling.text = Text::new(Box::new(Trickle(Cursor::new(text.into_bytes()))));
        assert_eq!(drain(&mut trickling), clean(), "{layout}");
    }
}

fn assert_refused(outcome: Result<Vec<Row>, String>, line: u64, cause: &str) {
    let message = outcome.expect_err(cause);
    assert!(
        message.starts_with(&format!("line {line}: ")) && message.contains(cause),
        "{line}, {cause}: {message}"
    );
    assert!(message.len() < 500, "{message}");
}

fn assert_refused_however_saved(text: &str, line: u64, cause: &str) {
    for (_, bytes, flags) in saved(text) {
        assert_refused(read(bytes, flags), line, cause);
    }
}

#[test]
fn a_doubtful_table_is_refused_with_its_line_and_cause() {
    for (text, line, cause) in [
        ("a,1\nb,2\n".to_owned(), 1, "--columns key,value"),
        (" KEY  VALUE\n a    1\n".into(), 1, "--output json"),
        (format!("c,3\n{CSV}"), 2, "above the header may be data"),
        ("key,value,tll\n".into(), 1, "unknown column \"tll\""),
        ("key,value,Value\n".into(), 1, "duplicate column"),
        (",key,value\n0,a,1\n".into(), 2, "without a name"),
        (format!("{CSV}{CSV}"), 4, "repeats the header"),
        (format!("{CSV}Total,3\n,\n"), 4, "row of totals"),
        (format!("{CSV}(2 rows)\n"), 4, "expected 2 cells"),
        (format!("{CSV}c,\"1\n\n2\"\nd,1,5\n"), 7, "has 3"),
        (format!("{CSV},(EUR)\n"), 4, "the key has 0 bytes"),
        (format!("{CSV}c,\"open\nd,4\n"), 4, "never closed"),
        (format!("{CSV}c,\"open\nd,\"4\"\n"), 4, "after its closing quote"),
        (format!("{CSV}c,\"a \\\"b\\\"\"\n"), 4, "after its closing quote"),
        (format!("{CSV}c, {}\n", "x".repeat(900)), 4, "--spaces"),
        ("key;value;ttl\na;1;86.000\n".into(), 2, "ttl \"86.000\""),
        ("key,value,value_hex\na,7,0x303037\n".into(), 2, "\"7\" and \"007\""),
    ] {
        assert_refused_however_saved(&text, line, cause);
    }
    assert_refused(read("a;1,5\n", "--columns key,value"), 1, "--separator");
}

#[test]
fn doubtful_json_is_refused_with_its_line_and_cause() {
    for (text, cause) in [
        (r#"["k","v"]"#, "expected a JSON object"),
        (r#"{"key":"k"}"#, "neither value nor value_hex"),
        (r#"{"key":"k","value":null}"#, "neither value nor value_hex"),
        (r#"{"key":"","value":"v"}"#, "the key has 0 bytes"),
        (r#"{"key":{},"value":"v"}"#, "neither a string nor a number"),
        (r#"{"key":"k","value":"v","tll":1}"#, "unknown field \"tll\""),
        (r#"{"key":"k","deleted":true}"#, "unknown field \"deleted\""),
        (r#"{"key":"k","value":"v","ttl":-1}"#, "-1"),
        (r#"{"key":"k","value":"v","cf":"x"}"#, "cf \"x\""),
        (r#"{"key":"k","key":"l","value":"v"}"#, "duplicate field"),
        (r#"{"key":"k","key_hex":"00","value":"v"}"#, "key and key_hex differ"),
        (r#"{"key":"k","value_hex":"f"}"#, "value_hex is not hexadecimal"),
        (r#"{"key":"k","value":"\ud800"}"#, "not valid Unicode"),
        (r#"{"key":"k","value":NaN}"#, "invalid JSON"),
        (r#"{"key":"k","value":"v""#, "invalid JSON"),
        (r#"[{"key":"k","value":"v"}"#, "the end of the input"),
        (r#"[{"key":"k","value":"v"},]"#, "after the comma"),
        (r#"{"kvs":[{"key":"a-b"}]}"#, "not base64"),
        (r#"{"kvs":[],"count":"#, "invalid JSON"),
        (r#"{"key":"k","value":"v","kvs":[]}"#, "both a key and a list"),
    ] {
        assert_refused_however_saved(&format!("{A}\n\n{text}"), 3, cause);
    }
    assert_refused_however_saved(&format!("```json\n{A}\n```\n"), 1, "code fences");
    assert_refused(read("[\n{\n\"key\": \"a\"\n\"value\": 1}]", ""), 2, "line 4, column 1");
}

#[test]
fn a_list_in_a_document_gives_no_rows() {
    for text in [
        r#"{"key":"k","value":"v","kvs":[{"key":"abcd","value":"abcd"}]}"#,
        r#"{"id":7,"reads":[{"key":"a","value":"1"}]}"#,
    ] {
        assert!(reader(text.as_bytes(), "").next().is_err(), "{text}");
    }
}

#[test]
fn damaged_and_foreign_files_are_named() {
    let (packed, framed) = (gzip(CSV.as_bytes()), zstandard(CSV.as_bytes()));
    let mut damaged = packed.clone();
    damaged[packed.len() - 6] ^= 1;
    assert_refused(read(damaged, ""), 4, "cannot decompress the gzip data");
    assert_refused(read(&packed[..packed.len() - 2], ""), 4, "gzip data is cut off");
    assert_refused(read([&framed[..], &framed[..5]].concat(), ""), 4, "zstd data is cut off");
    assert_refused(read(gzip(&framed), ""), 1, "compressed twice");
    assert_refused(read(b"PK\x03\x04", ""), 1, "workbook");
    assert_refused(read(b"key,value\na,Zo\xeb\n", ""), 2, "--encoding");
    assert_refused(read(b"key,value\na,1\nb,\x81\n", "--encoding shift_jis"), 3, "not Shift_JIS");
}

#[test]
fn an_endless_row_is_refused() {
    for (start, byte) in [("[{\"value\":\"", b'x'), ("[", b' '), ("", b'x')] {
        let endless = start.as_bytes().chain(std::io::repeat(byte));
        assert_refused(drain(&mut reader(endless, "")), 1, "longer than the limit");
    }
    assert_refused(read(format!("{CSV}{}", ",".repeat(FIELDS_MAX)), ""), 4, "16384 cells");
    assert_refused(read(format!("{{{}", "\"\":0,".repeat(FIELDS_MAX + 1)), ""), 1, "16384 fields");
}

#[test]
fn values_are_stored_as_they_are_written() {
    let document = "{ \"z\": 12345678901234567890123,\n \"id\": 7, \"a\": [1.10, \" \\\" }\"] }";
    let stored = r#"{"z":12345678901234567890123,"id":7,"a":[1.10," \" }"]}"#;
    let nested = format!("{{\"key\": 7, \"value\": {document}}}");
    for (text, flags, expected) in [
        (nested.as_str(), "", vec![row("7", stored)]),
        (document, "--key-field id --key-prefix u/", vec![row("u/7", stored)]),
        ("name;id\nAda;007\n", "--key-field id", vec![row("007", r#"{"name":"Ada","id":"007"}"#)]),
        (
            "key,value\n0x61,'=1\nTotal,\nb,\" \r\n\"",
            "",
            vec![row("0x61", "'=1"), row("Total", ""), row("b", " \r\n")],
        ),
        ("key,value\na, 1 \n", "--spaces keep", vec![row("a", " 1 ")]),
        ("key\tvalue\na\t\"b\" c\n", "--no-quotes", vec![row("a", "\"b\" c")]),
        ("key,value,value_hex\r\na,\"=1\r\n\",0x3d310a\r\n", "", vec![row("a", "=1\n")]),
        ("key,value\n", "", vec![]),
        ("", "", vec![]),
    ] {
        assert_eq!(read(text, flags), Ok(expected), "{text}");
    }
}

#[test]
fn what_is_left_out_gets_a_warning() {
    for (text, warning) in [
        ("Users\nkey,value\n", "above the header on line 2"),
        (r#"{"kvs":[],"more":true}"#, "--limit"),
        (r#"{"kvs":[{"key":"YQ=="}]}"#, "--keys-only"),
        (r#"{"kvs":[{"key":"YQ==","value":"YQ==","lease":7}]}"#, "will not expire"),
    ] {
        let mut reader = reader(text.as_bytes(), "");
        drain(&mut reader).unwrap();
        assert!(
            reader.warnings.len() == 1 && reader.warnings.iter().all(|it| it.contains(warning)),
            "{text}"
        );
    }
}

#[test]
fn rows_have_the_documented_shapes() {
    let expiring = |seconds| Row { ttl: Duration::from_secs(seconds), ..row("k", "") };
    for (row, json, csv) in [
        (row("0x61", "ä\""), r#"{"key":"0x61","value":"ä\""}"#, r#""0x61","ä""",,,,"#),
        (row(b"\xff", b"\x1b"), r#"{"key_hex":"ff","value_hex":"1b"}"#, ",,0xff,0x1b,,"),
        (row("07", "=1"), r#"{"key":"07","value":"=1"}"#, r#""07","'=1",0x3037,0x3d31,,"#),
        (row("key", "-5"), r#"{"key":"key","value":"-5"}"#, r#""key","-5",,,,"#),
        (
            expiring(1 << 53),
            r#"{"key":"k","value":"","ttl":9007199254740992,"ttl_str":"9007199254740992"}"#,
            r#""k","",,,9007199254740992,"#,
        ),
        (
            Row { family: Some(Family::Lock), ..expiring(9) },
            r#"{"key":"k","value":"","ttl":9,"cf":"lock"}"#,
            r#""k","",,,9,lock"#,
        ),
    ] {
        let rows = [row];
        assert_eq!(write(&rows, FileFormat::Jsonl, false).unwrap(), format!("{json}\n"));
        assert_eq!(
            write(&rows, FileFormat::Csv, false).unwrap(),
            format!("key,value,key_hex,value_hex,ttl,cf\n{csv}\n")
        );
        for format in FileFormat::value_variants() {
            match write(&rows, *format, false) {
                Ok(text) => assert_eq!(read(text, "").unwrap(), rows),
                Err(_) => assert!(*format == FileFormat::Etcd && !rows[0].ttl.is_zero()),
            }
        }
    }
    let documents = write(&[row("a", "[1]"), row("b", "[ 1]")], FileFormat::Json, true).unwrap();
    assert_eq!(
        documents,
        "[\n{\"key\":\"a\",\"value\":[1]},\n{\"key\":\"b\",\"value\":\"[ 1]\"}\n]\n"
    );
}

#[test]
fn a_spreadsheet_may_keep_or_drop_the_apostrophe() {
    let options = ExportOptions {
        format: Some(FileFormat::Csv),
        spreadsheet: true,
        ..ExportOptions::default()
    };
    for text in
        ["007", "1.50", "12345678901234567890", "2030-01-31", "SEPT2", "5 pm", "true", "'x", "=1"]
    {
        let mut writer = Writer::new(Vec::new(), &options, Api::Txn).unwrap();
        writer.write(&row("user/1", text)).unwrap();
        let csv = String::from_utf8(writer.finish().unwrap()).unwrap();
        assert!(
            csv.starts_with('\u{feff}') && csv.contains(&format!("\"user/1\",\"'{text}\",,0x")),
            "{csv}"
        );
        for saved in [csv.replacen('\'', "", 1), csv] {
            assert_eq!(read(saved, ""), Ok(vec![row("user/1", text)]));
        }
    }
}
