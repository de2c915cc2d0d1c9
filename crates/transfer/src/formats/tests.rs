//! Tables of files as people save them. Each gives the rows of the clean file, or the line and the cause of a problem.

use std::io::{Cursor, Read, Write};

use clap::{Parser, ValueEnum};
use cribwork_types::limits::VALUE_BYTES_MAX;

use super::*;
use crate::Api;
use crate::ExportOptions;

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
    #[arg(long)]
    key_prefix: Option<String>,
}

fn options(flags: &str) -> ImportOptions {
    let flags = Flags::parse_from(["import"].into_iter().chain(flags.split_whitespace()));
    ImportOptions { key_prefix: flags.key_prefix.map(Bytes::from), ..flags.options }
}

/// Returns one byte at a time, so that every token crosses the end of a buffer.
struct Trickle(Cursor<Vec<u8>>);

impl Read for Trickle {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        self.0.read(&mut buffer[..1])
    }
}

fn reader(source: impl Read + Send + 'static, flags: &str) -> Reader {
    let options = if flags.is_empty() { ImportOptions::default() } else { options(flags) };
    Reader::new(Box::new(source), Api::Raw(None), options)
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
    [table_layouts(), json_layouts()].concat()
}

fn table_layouts() -> Vec<(&'static str, String, &'static str)> {
    let separated = |separator: &str| CSV.replacen(',', separator, 3);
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
        ("a separator after each row", "key,value\na,Zoë,\nb,\"x, \"\"y\"\"\",\n".into(), ""),
        (
            "a header on several lines",
            "Users\n\"Last\n\nnote\",key,value\n,a,Zoë\n,b,\"x, \"\"y\"\"\"\n".into(),
            "--ignore-unknown",
        ),
        ("a stray quote in a title", format!("\"Users, 2030\n{CSV}"), ""),
        (
            "no header, and a long first row",
            "\"x\ny\";a;Zoë\n;b;x, \"y\"\n".into(),
            "--columns ,key,value --ignore-unknown",
        ),
        (
            "no header, and a long last cell",
            "a;Zoë;\"x\ny\"\nb;x, \"y\";\n".into(),
            "--columns key,value,note --ignore-unknown",
        ),
        (
            "Markdown",
            "| key | value |\n|:--|--:|\n| a | Zoë |\n| b | x, \"y\" |\n".into(),
            "--suspect-rows skip",
        ),
        (
            "psql",
            " key | value\n-----+------\n a   | Zoë\n b   | x, \"y\"\n(2 rows)\n".into(),
            "--suspect-rows skip",
        ),
        ("two files", CSV.replace("\nb", "\nkey,value\nb"), "--suspect-rows skip"),
    ]
}

fn json_layouts() -> Vec<(&'static str, String, &'static str)> {
    let indented = |json: &str| format!("{:#}\n", json.parse::<serde_json::Value>().unwrap());
    let etcd = format!(r#"{{"header":{{"revision":3}},"kvs":[{ETCD_A},{ETCD_B}],"count":2}}"#);
    vec![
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
        ("etcdctl's list", format!("{{\"kvs\":[{ETCD_A},{ETCD_B}]}}"), ""),
        (
            "a list of the user's own",
            format!(
                "{}\n{}\n",
                A.replace('{', "{\"kvs\":[{\"key\":\"YQ==\"}],"),
                B.replace('}', ",\"reads\":[]}")
            ),
            "--ignore-unknown",
        ),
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
        (format!("{CSV}The end\n"), 4, "expected 2 cells"),
        ("\n\"a\nb\",key,value\n".into(), 2, "unknown column \"a\\nb\""),
        ("\"\n\",key,value\n,a,1\n,b\n".into(), 4, "expected 3 cells"),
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
        (r#"{"key":"k","value":"v","kvs":[]}"#, "unknown field \"kvs\""),
        (r#"{"header":{"title":"Users"}}"#, "unknown field \"header\""),
    ] {
        assert_refused_however_saved(&format!("{A}\n\n{text}"), 3, cause);
    }
    assert_refused_however_saved(&format!("```json\n{A}\n```\n"), 1, "code fences");
    assert_refused(read("[\n{\n\"key\": \"a\"\n\"value\": 1}]", ""), 2, "line 4, column 1");
}

#[test]
fn a_list_in_a_document_gives_no_rows() {
    let list = r#"[{"key":"name","value":"John"}]"#;
    for (text, cause) in [
        (r#"{"kvs":LIST}"#, "cannot tell"),
        ("{\"kvs\":[\n{\"key\":\"name\",\"value\":\"John\"}\n]}", "cannot tell"),
        (r#"{"header":"Users","kvs":LIST,"count":1}"#, "cannot tell"),
        (r#"{"key":"k","value":"v","kvs":LIST}"#, "unknown field \"kvs\""),
        (r#"{"kvs":LIST,"Key":"k","value":"v"}"#, "unknown field \"kvs\""),
        (r#"{"id":7,"kvs":LIST}"#, "unknown field \"id\""),
        (r#"{"kvs":LIST,"count":1,"id":7}"#, "--key-field"),
        (r#"{"kvs":LIST,"kvs":LIST,"count":2}"#, "--key-field"),
        (r#"{"kvs":[{"key":"name","text":"John"}],"count":1}"#, "has the field \"text\""),
        (r#"{"id":7,"reads":LIST}"#, "unknown field \"id\""),
        (r#"{"acknowledged":true,"reads":LIST,"id":7}"#, "--key-field"),
    ] {
        let text = text.replace("LIST", list);
        let first = reader(Cursor::new(text.clone()), "").next();
        assert!(first.is_err(), "a list in a document gave a row: {text}");
        assert_refused(read(&text, ""), if text.contains('\n') { 2 } else { 1 }, cause);
    }
    let document = format!(r#"{{"kvs":{list},"id":7}}"#);
    assert_eq!(read(&document, "--key-field id"), Ok(vec![row("7", &document)]));
}

#[test]
fn an_export_for_etcd_is_recognised_at_any_size() {
    let small = [row("abc", "def")];
    let text = write(&small, FileFormat::Etcd, false).unwrap();
    let indented = format!("{:#}", text.parse::<serde_json::Value>().unwrap());
    for text in [text.replace('\n', ""), indented, text] {
        assert_eq!(read(text, "").unwrap(), small);
    }
    let large = ["abc", "def", "ghi"].map(|key| row(key, "x".repeat(600_000)));
    let text = write(&large, FileFormat::Etcd, false).unwrap();
    assert!(read(text.repeat(2), "").unwrap() == [large.clone(), large].concat());
    assert_refused(read(text.replace("count", "owner"), ""), 5, "belongs to a document");
}

#[test]
fn an_extra_cell_is_refused_even_if_it_is_empty() {
    for (text, flags, line) in [
        ("key,value,ttl\nsmall,900,\nlarge,1,250,\n", "", 3),
        ("key,value,ttl\nlarge,1,250,\n", "", 2),
        ("key,value,ttl,cf\nlarge,1,250,,\n", "", 2),
        ("key,value,ttl,\nsmall,900,,\nlarge,1,250,,\n", "", 3),
        ("key,value\na,1\nHopper,Grace,\n", "", 3),
        ("sku;price;note\nA2;1;250;\n", "--key-field sku --value-field price", 2),
        ("sku,price,note\nA2,1,250,\n", "--key-field sku", 2),
        ("large,1,250,\n", "--columns key,value,ttl", 1),
    ] {
        let outcome = read(text, flags);
        assert!(outcome.is_err(), "a cut value was stored: {outcome:?}");
        assert_refused(outcome, line, "cells, but the row");
    }
    assert_eq!(read("key,value,ttl,\na,1,,\nb,2,\n", ""), Ok(vec![row("a", "1"), row("b", "2")]));
}

#[test]
fn a_column_is_found_by_a_name_that_spans_lines() {
    let text = "sku,\"Price\r\n(EUR)\"\r\nA1,0.80\r\n";
    assert_eq!(
        read(text, "--key-field sku"),
        Ok(vec![row("A1", r#"{"sku":"A1","Price\n(EUR)":"0.80"}"#)])
    );
    for name in ["price (EUR)", "Price\n(EUR)"] {
        let options =
            Flags::parse_from(["import", "--key-field=sku", "--value-field", name]).options;
        let mut reader = Reader::new(Box::new(text.as_bytes()), Api::Txn, options);
        assert_eq!(drain(&mut reader), Ok(vec![row("A1", "0.80")]));
    }
    let wide: String = (0..100).map(|at| format!(",\"Week\n{at}\"")).collect();
    let text = format!("key,value{wide}\na,1{}\n", ",".repeat(100));
    assert_eq!(read(text, "--ignore-unknown"), Ok(vec![row("a", "1")]));
}

/// The number of rows in a file, and its warnings.
fn warned(text: &str, flags: &str) -> (usize, String) {
    let mut reader = reader(Cursor::new(text.to_owned()), flags);
    let rows = drain(&mut reader).unwrap_or_else(|why| panic!("{text}: {why}"));
    (rows.len(), Vec::from_iter(reader.warnings).join("\n"))
}

#[test]
fn a_row_that_is_not_data_is_refused_or_skipped_as_asked() {
    let data = ["A1;1.000,50", "A2;-0,25", "A3;7"];
    for (text, line, cause) in [
        (";(EUR)", 2, "units"),
        (";kg", 2, "units"),
        ("(id);[€/kg]", 2, "units"),
        ("Artikel;EUR", 2, "units"),
        ("string;decimal", 2, "units"),
        ("---;-----", 2, "a rule"),
        ("--;--", 2, "a rule"),
        ("==========", 4, "a rule"),
        ("───;", 5, "a rule"),
        ("key;value", 3, "repeats the header"),
        ("Subtotal;1.000,25", 4, "totals"),
        ("Total;3 items", 5, "totals"),
        ("Grand total (EUR):;1007", 5, "totals"),
        ("total;1007,25", 5, "totals"),
        ("Summe Nord;1 007,26 €", 5, "totals"),
        ("合計;1007,25", 5, "totals"),
        (";1007,25", 5, "totals"),
        ("(3 rows affected)", 5, "totals"),
    ] {
        let mut lines = [&["key;value"][..], &data].concat();
        lines.insert(line - 1, text);
        let file = lines.join("\n");
        assert_refused(read(&file, ""), line as u64, cause);
        assert_eq!(
            read(&file, "--suspect-rows skip"),
            read(data.join("\n"), "--columns key,value --separator ;")
        );
        let (_, warning) = warned(&file, "--suspect-rows skip");
        assert!(
            warning.starts_with(&format!("line {line}: ")) && warning.ends_with("is skipped"),
            "{warning}"
        );
        if text.contains(';') && !text.starts_with(';') {
            assert_eq!(warned(&file, "--suspect-rows keep"), (4, String::new()));
        }
    }
    let report =
        "id,n\n-,kg\na,1\nb,2\nNorth total,3\nc,4\nd,5\nSouth total,9\n---,---\nTotal,12\n";
    let (rows, warning) = warned(report, "--key-field id --suspect-rows skip");
    assert!(rows == 4 && warning.ends_with("(5 such rows, on lines 2, 5, 8, 9, 10)"), "{warning}");
    assert_refused(read("\"key\",\"value\"\n\"a\",\"2\"\n\"Total\",\"2\"\n", ""), 3, "totals");
    assert_refused(read("name,id,n\nx,a,2\nTotal,,2\n", "--key-field id"), 3, "totals");
}

#[test]
fn data_that_resembles_such_a_row_is_imported() {
    for (rows, warning) in [
        ("a,1\nb,2\n\"Total\",3", ""),
        ("\"---\",---\na,1", ""),
        ("a,1\nb,2\nc,3", ""),
        ("a,1\nb,2\nstats/total,3", ""),
        ("currency,EUR\nlimit,5", ""),
        ("a,b\nc,5", ""),
        ("a,[1]\nb,5", ""),
        ("Total Recall,1990\nAlien,1979", ""),
        ("a,1\n*,*\n--,-", ""),
        ("Shell,5\nTotal,7\nBP,3", "line 3: the row that starts with \"Total\" is read as data"),
        ("used,3\ntotal,8", "line 3: "),
        ("a,10\nb,20\nc,40\nSamtals,70", "line 5: "),
        ("Vare,Kroner\na,1\nb,2\nc,4", "line 2: "),
    ] {
        let (count, found) = warned(&format!("key,value\n{rows}"), "");
        assert_eq!(
            (count, found.is_empty()),
            (rows.lines().count(), warning.is_empty()),
            "{rows}: {found}"
        );
        assert!(found.starts_with(warning), "{found}");
    }
    assert_eq!(warned("\"key\",\"value\"\n\"a\",\"1\"\n\"Total\",\"7\"", "").0, 2);
    let rows = [
        row("(id)", "(EUR)"),
        row("---", "---"),
        row("Sum", "1"),
        row("Total", "1"),
        row(b"\xff", "2"),
    ];
    let text = write(&rows, FileFormat::Csv, false).unwrap();
    assert_eq!(warned(&text, ""), (rows.len(), String::new()));
}

#[test]
fn rows_that_share_a_key_are_named() {
    let expected = "line 4: the key \"a\" is also on line 2, and only its last row is kept";
    for text in [format!("{CSV}a,2\n"), format!("\n{A}\n{B}\n{A}\n")] {
        assert_eq!(warned(&text, ""), (3, expected.to_owned()));
    }
    assert_eq!(warned("key,value,cf\na,1,\nb,1,lock\na,2,default\n", ""), (3, expected.to_owned()));
    assert_eq!(warned("key,value,cf\na,1,lock\na,2,\n", ""), (2, String::new()));
    let change = r#"{"key_hex":"61","value":"1","commit_ts":7}"#;
    assert_eq!(warned(&change.repeat(2), ""), (2, String::new()));
}

#[test]
fn an_export_leaves_numbers_alone_and_names_what_it_changes() {
    let export = |values: &[&[u8]]| {
        let options = ExportOptions { format: Some(FileFormat::Tsv), ..ExportOptions::default() };
        let mut writer = Writer::new(Vec::new(), &options, Api::Txn).unwrap();
        let rows: Vec<_> =
            values.iter().zip(1..).map(|(it, at)| row(format!("k{at}"), it)).collect();
        rows.iter().for_each(|row| writer.write(row).unwrap());
        let warnings = Vec::from_iter(writer.warnings()).join("\n");
        let text = String::from_utf8(writer.finish().unwrap()).unwrap();
        assert_eq!(read(&text, ""), Ok(rows));
        (text, warnings)
    };
    for number in
        ["-12.50", "-25000000000", "+4930123456", "-1.5E-7", "-.5", "-0", "-1.250,00", "-5%"]
    {
        let (text, warnings) = export(&[number.as_bytes()]);
        assert!(text.contains(&format!("\t\"{number}\"\t")) && warnings.is_empty(), "{text}");
    }
    for formula in ["-1+1", "-E5", "-1e", "--1", "=1", "+1,-A1", "-1\n=1", "-inf", "-"] {
        let (text, warnings) = export(&[b"1", formula.as_bytes(), b"[1,-2]"]);
        assert!(text.contains("\"k2\"\t\"'") && text.contains("[1,'-2]"), "{text}");
        assert!(warnings.contains("formula in 2 cells, first at the key \"k2\""), "{warnings}");
    }
    assert!(export(&[b"\xff"]).1.contains("left out binary data in 1 cell, at the key \"k1\""));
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
        // Version 0.1.1 exports numbers like this.
        (
            "key,value,key_hex,value_hex\n\"a\",\"'-1.50\",,0x2d312e3530\n",
            "",
            vec![row("a", "-1.50")],
        ),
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
        (
            row(b"\xff", b"\x1b"),
            r#"{"key_hex":"ff","value":"\u001b","value_hex":"1b"}"#,
            ",,0xff,0x1b,,",
        ),
        (
            row("\u{7f}", "\u{202d}ä\u{2069}\u{b}."),
            r#"{"key":"\u007f","key_hex":"7f","value":"\u202dä\u2069\u000b.","value_hex":"e280adc3a4e281a90b2e"}"#,
            ",,0x7f,0xe280adc3a4e281a90b2e,,",
        ),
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
fn text_that_needs_escapes_comes_back_unchanged() {
    let mut most_escapes = vec![b'"'; VALUE_BYTES_MAX];
    most_escapes[..1 << 20].fill(0);
    let rows = [
        row("document", "[\"\u{2028}\"]"),
        row("longest text", most_escapes),
        row("zeros", vec![0_u8; VALUE_BYTES_MAX]),
    ];
    let text = write(&rows, FileFormat::Jsonl, true).unwrap();
    assert!(text.starts_with(r#"{"key":"document","value":"[\"\u2028\"]","#));
    assert!(read(text, "").unwrap() == rows);
}

#[test]
fn a_spreadsheet_may_keep_or_drop_the_apostrophe() {
    let options = ExportOptions {
        format: Some(FileFormat::Csv),
        spreadsheet: true,
        ..ExportOptions::default()
    };
    for text in [
        "007",
        "1.50",
        "12345678901234567890",
        "2030-01-31",
        "SEPT2",
        "5 pm",
        "true",
        "'x",
        "=1",
        "-12.50",
    ] {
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

#[test]
fn a_deadline_is_kept_or_the_format_refuses_it() {
    let rows = [row("a", ""), Row { deadline_ms: 1_800_000_000_123, ..row("k", "") }];
    let written = |format, deadlines| {
        let options = ExportOptions { format: Some(format), deadlines, ..ExportOptions::default() };
        let mut writer = Writer::new(Vec::new(), &options, Api::Txn)?;
        rows.iter().try_for_each(|row| writer.write(row))?;
        writer.finish().map(|bytes| String::from_utf8(bytes).unwrap())
    };
    let json = written(FileFormat::Jsonl, false).unwrap();
    let expected = r#"{"key":"a","value":""} {"key":"k","value":"","deadline_ms":1800000000123} "#;
    assert_eq!(json.replace('\n', " "), expected);
    for format in [FileFormat::Jsonl, FileFormat::Json, FileFormat::Csv, FileFormat::Tsv] {
        assert_eq!(read(written(format, true).unwrap(), "").unwrap(), rows, "{format:?}");
    }
    for (format, deadlines) in [(FileFormat::Csv, false), (FileFormat::Etcd, true)] {
        let error = written(format, deadlines).unwrap_err().to_string();
        assert!(error.starts_with("row 2 has a deadline"), "{error}");
    }
    for deadline in ["0", "1800000000", "-1", "1.8e12", "18446744073709551615"] {
        let why =
            read(format!(r#"{{"key":"k","value":"","deadline_ms":{deadline}}}"#), "").unwrap_err();
        assert!(why.contains("not a Unix time in milliseconds"), "{why}");
    }
}
