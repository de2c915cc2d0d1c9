//! Tests of the text form of tuple keys.

use proptest::prelude::*;

use super::*;

#[test]
fn every_kind_of_element_is_printed_and_parsed() {
    for (text, key) in [
        (r#"("user", 48)"#, &b"\x02user\x00\x150"[..]),
        (r#"("orders",)+0xff"#, b"\x02orders\x00\xff"),
        (r#"("a\x00\"\\\n\u202eä",)"#, b"\x02a\x00\xff\"\\\n\xe2\x80\xae\xc3\xa4\x00"),
        (r#"(b"\xff\x00", None, True, False)"#, b"\x01\xff\x00\xff\x00\x00\x27\x26"),
        ("(0, -1, -256, 256)", b"\x14\x13\xfe\x12\xfe\xff\x16\x01\x00"),
        ("(18446744073709551615,)", b"\x1c\xff\xff\xff\xff\xff\xff\xff\xff"),
        ("(1, (None, ()), 2)", b"\x15\x01\x05\x00\xff\x05\x00\x00\x15\x02"),
        ("(1.5, Float32(-2.0))", b"\x21\xbf\xf8\0\0\0\0\0\0\x20\x3f\xff\xff\xff"),
        (
            r#"(UUID("00010203-0405-0607-0809-0a0b0c0d0e0f"),)"#,
            b"\x30\x00\x01\x02\x03\x04\x05\x06\x07\x08\x09\x0a\x0b\x0c\x0d\x0e\x0f",
        ),
    ] {
        assert_eq!(format(key).as_deref(), Some(text));
        assert_eq!(parse(text).as_deref(), Ok(key), "{text}");
    }
    assert_eq!(parse("( 'user',48, ) + 0x00").as_deref(), Ok(&b"\x02user\x00\x150\x00"[..]));
}

#[test]
fn other_keys_are_no_tuples() {
    for key in
        [&b""[..], b"'", b"0123456789abcdefg", b"\0\0\x15\x01", b"\x15\x00", b"\x02user", b"\xff"]
    {
        assert_eq!(format(key), None, "{key:?}");
    }
    assert_eq!(format(&[[NESTED; 4000], [NULL; 4000]].concat()), None);
}

#[test]
fn other_texts_are_refused_with_a_reason() {
    for (text, why) in [
        ("user", "start with"),
        ("()", "at least one"),
        ("(1)", "needs a comma"),
        ("(user, 1)", "in quotes"),
        ("('a', 1", "must follow"),
        ("('a", "closing quote"),
        (r"('\q',)", "backslash"),
        ("(18446744073709551616,)", "64 bits"),
        ("(1,)/a", "may follow"),
        ("(1,)+0xf", "may follow"),
        (&"(".repeat(8000), "too many"),
    ] {
        assert!(parse(text).is_err_and(|it| it.contains(why)), "{text}: {:?}", parse(text));
    }
}

#[test]
fn text_that_looks_like_a_tuple_is_shown_differently() {
    assert_eq!(Readable(b"\x15\x01").to_string(), "(1,)");
    assert_eq!(Readable(b"(1,)").to_string(), "0x28312c29");
    assert_eq!(Readable(b"(1)\n").to_string(), r"(1)\n");
    assert_eq!(Quoted(b"(1,)").to_string(), "\"(1,)\"");
}

proptest! {
    #[test]
    fn any_string_and_integer_has_a_safe_notation(name: String, bytes: Vec<u8>, number: i64) {
        let mut key = string_prefix(name.as_bytes());
        key.extend([NULL, BYTES]);
        put_escaped(&mut key, &bytes);
        key.push(NULL);
        key.extend(parse(&format!("({number},)")).unwrap());
        let text = format(&key).unwrap();
        let end = format!(", {number})");
        prop_assert!(text.ends_with(&end) && !text.contains(is_control), "{}", text);
    }
}
