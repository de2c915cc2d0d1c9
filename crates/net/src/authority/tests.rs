//! The filter on crafted frames. `tests/clients/etcd/test_authority.py` has real encoders and the real decoder.

use cribwork_fuzz::{Shape, target};

use super::*;

fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
}

fn filtered(bytes: &[u8], piece_bytes: usize) -> Vec<u8> {
    let (mut filter, mut bytes) = (AuthorityFilter::new(), bytes.to_vec());
    bytes.chunks_mut(piece_bytes).for_each(|piece| filter.apply(piece));
    bytes
}

/// Frames that have an `authority` of three bytes in every form, and `a/b` wherever it must stay.
fn frames(authority: &[u8]) -> Vec<u8> {
    let block: [&[u8]; 10] = [
        b"\x3f\xe1\x1f\x83\x41\x03",
        authority,
        b"\x44\x03a/b\x0f\x2f\x03a/b\x0f\x30\x03",
        authority,
        b"\x00\x0a:authoritx\x03a/b\x40\x0a:authority\x03",
        authority,
        b"\x10\x88",
        HUFFMAN_NAME,
        b"\x03",
        authority,
    ];
    let (block, decoy) = (block.concat(), b"\x41\x03a/b");
    let padded = [&[5][..], decoy, &block[..7], decoy].concat();
    let headers = frame(HEADERS, PADDED | PRIORITY, &padded);
    [frame(4, 0, b""), frame(0, 0, decoy), headers, frame(CONTINUATION, 4, &block[7..])].concat()
}

#[test]
fn only_authorities_change_wherever_the_input_is_cut() {
    let [sent, expected] = [b"a/b", &[b'X'; 3]].map(|it| [PREFACE, &frames(it)].concat());
    for piece_bytes in 1..=sent.len() {
        assert_eq!(filtered(&sent, piece_bytes), expected, "{piece_bytes}");
    }
}

#[test]
fn http1_is_unchanged() {
    let sent = [&b"POST /01234 HTTP/1.1\r\n\r\n"[..], &frames(b"a/b")].concat();
    assert_eq!(filtered(&sent, 1), sent);
}

mod fuzz {
    use super::*;

    #[test]
    fn http2_frames() {
        target("http2_frames").seeds([frames(b"a/b")]).words([NAME, HUFFMAN_NAME]).run(|bytes| {
            let sent = [PREFACE, bytes].concat();
            let whole = filtered(&sent, usize::MAX);
            assert_eq!(filtered(&sent, 3), whole);
            // A second pass finds the same fields.
            assert_eq!(filtered(&whole, usize::MAX), whole);
            Shape::of(&sent.iter().zip(&whole).filter(|(old, new)| old != new).count().min(32))
        });
    }
}
