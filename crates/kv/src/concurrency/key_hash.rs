//! The 64-bit key hash in deadlock errors: FarmHash's Fingerprint64, which TiDB compares with its own hash of the key.
//!
//! The `farmhash` crate (1.1.5) is not used, because it differs from the reference algorithm for lengths that are
//! multiples of 64, from 128 up: it hashes the last block twice.

use std::num::Wrapping as W;

const K0: W<u64> = W(0xC3A5_C85C_97CB_3127);
const K1: W<u64> = W(0xB492_B66F_BE98_F273);
const K2: W<u64> = W(0x9AE1_6A3B_2F90_404F);

/// A long key is hashed in blocks of this many bytes.
const BLOCK: usize = 64;

/// The hash of a plain key.
pub(crate) fn key_hash(key: &[u8]) -> u64 {
    let hash = match key.len() {
        0..=16 => short(key),
        17..=BLOCK => medium(key),
        _ => long(key),
    };
    hash.0
}

fn word(bytes: &[u8], at: usize) -> W<u64> {
    let mut word = [0; 8];
    word.copy_from_slice(&bytes[at..at + 8]);
    W(u64::from_le_bytes(word))
}

fn half_word(bytes: &[u8], at: usize) -> W<u64> {
    let mut half = [0; 4];
    half.copy_from_slice(&bytes[at..at + 4]);
    W(u32::from_le_bytes(half).into())
}

fn rotate(word: W<u64>, bits: u32) -> W<u64> {
    W(word.0.rotate_right(bits))
}

fn fold(word: W<u64>) -> W<u64> {
    word ^ (word >> 47)
}

fn mix(a: W<u64>, b: W<u64>, factor: W<u64>) -> W<u64> {
    let a = fold((a ^ b) * factor);
    fold((b ^ a) * factor) * factor
}

fn short(key: &[u8]) -> W<u64> {
    let length = W(key.len() as u64);
    let factor = K2 + length * W(2);
    match key.len() {
        0 => K2,
        1..=3 => {
            let byte = |at: usize| W(u64::from(key[at]));
            let (first, middle, last) = (byte(0), byte(key.len() / 2), byte(key.len() - 1));
            fold(((first + (middle << 8)) * K2) ^ ((length + (last << 2)) * K0)) * K2
        }
        4..=7 => mix(length + (half_word(key, 0) << 3), half_word(key, key.len() - 4), factor),
        _ => {
            let (a, b) = (word(key, 0) + K2, word(key, key.len() - 8));
            mix(rotate(b, 37) * factor + a, (rotate(a, 25) + b) * factor, factor)
        }
    }
}

fn medium(key: &[u8]) -> W<u64> {
    let length = key.len();
    let factor = K2 + W(length as u64) * W(2);
    let a = word(key, 0) * if length <= 32 { K1 } else { K2 };
    let b = word(key, 8);
    let c = word(key, length - 8) * factor;
    let sum = rotate(a + b, 43) + rotate(c, 30) + word(key, length - 16) * K2;
    let outer = mix(sum, a + rotate(b + K2, 18) + c, factor);
    if length <= 32 {
        return outer;
    }
    let d = word(key, 16) * factor;
    let e = word(key, 24);
    let f = (sum + word(key, length - 32)) * factor;
    let g = (outer + word(key, length - 24)) * factor;
    mix(rotate(d + e, 43) + rotate(f, 30) + g, d + rotate(e + a, 18) + f, factor)
}

/// The hash state of a long key between blocks.
struct State {
    x: W<u64>,
    y: W<u64>,
    z: W<u64>,
    v: (W<u64>, W<u64>),
    w: (W<u64>, W<u64>),
}

impl State {
    fn take(&mut self, block: &[u8], factor: W<u64>, weight: W<u64>) {
        let Self { x, y, z, v, w } = *self;
        let x = (rotate(x + y + v.0 + word(block, 8), 37) * factor) ^ (w.1 * weight);
        let y = rotate(y + v.1 + word(block, 48), 42) * factor + v.0 * weight + word(block, 40);
        let z = rotate(z + w.0, 33) * factor;
        let v = half_block(&block[..32], v.1 * factor, x + w.0);
        let w = half_block(&block[32..], z + w.1, y + word(block, 16));
        *self = Self { x: z, y, z: x, v, w };
    }
}

fn half_block(half: &[u8], a: W<u64>, b: W<u64>) -> (W<u64>, W<u64>) {
    let a = a + word(half, 0);
    let b = rotate(b + a + word(half, 24), 21);
    let sum = a + word(half, 8) + word(half, 16);
    (sum + word(half, 24), b + rotate(sum, 44) + a)
}

fn long(key: &[u8]) -> W<u64> {
    let seed = W(81);
    let y = seed * K1 + W(113);
    let (z, none) = (fold(y * K2 + W(113)) * K2, (W(0), W(0)));
    let mut state = State { x: seed * K2 + word(key, 0), y, z, v: none, w: none };
    let before_last = (key.len() - 1) / BLOCK;
    for block in key.as_chunks::<BLOCK>().0.iter().take(before_last) {
        state.take(block, K1, W(1));
    }
    let factor = K1 + ((state.z & W(0xFF)) << 1);
    state.w.0 += W((key.len() as u64 - 1) % BLOCK as u64);
    state.v.0 += state.w.0;
    state.w.0 += state.v.0;
    // The last block is always full: it overlaps the one before if necessary.
    state.take(&key[key.len() - BLOCK..], factor, W(9));
    let State { x, y, z, v, w } = state;
    mix(mix(v.0, w.0, factor) + fold(y) * K0 + z, mix(v.1, w.1, factor) + x, factor)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From the documentation of BigQuery's `FARM_FINGERPRINT`, and from the tests of other implementations.
    #[test]
    fn known_answers() {
        let known: [(&str, u64); 11] = [
            ("", 0x9AE1_6A3B_2F90_404F),
            ("3true", -4_880_158_226_897_771_312_i64 as u64),
            ("1footrue", -1_541_654_101_129_638_711_i64 as u64),
            ("2applefalse", 2_794_438_866_806_483_259),
            ("abcdef", 0xC329_379E_6A03_C2CD),
            ("docklandsman@gmail.com", 0xB678_CF38_4230_9F40),
            ("I wouldn't marry him with a ten foot pole.", 0xA996_1670_CE2A_46D9),
            (
                "You remind me of a TV show, but that's all right: I watch it anyway.",
                0xABCD_B319_FCF2_826C,
            ),
            (
                "It's well we cannot hear the screams/That we create in others' dreams.",
                0x1D85_7025_03AC_7EB4,
            ),
            (
                "It's a tiny change to the code and not completely disgusting. - Bob Manchek",
                0x38AA_3175_B37F_305C,
            ),
            (
                "There is no reason for any individual to have a computer in their home. -Ken Olsen, 1977",
                0x7E85_D7B0_50ED_2967,
            ),
        ];
        for (key, hash) in known {
            assert_eq!(key_hash(key.as_bytes()), hash, "{key}");
        }
    }

    /// Recorded hashes at both ends of each length class. Clients compare them, so they must never change.
    #[test]
    fn every_length_class_keeps_its_hashes() {
        for (length, hash) in [
            (1, 0x9F7A_288C_6979_DABE),
            (3, 0x8E06_2B7A_05F4_BA3F),
            (4, 0x1F50_F90C_FA73_D7A2),
            (7, 0xC051_CBDF_308E_E0A4),
            (8, 0xF0B6_B191_8879_3F97),
            (16, 0x6328_DA6A_C5BD_7FBE),
            (17, 0x5DB3_670F_DA6F_3340),
            (32, 0x88A3_C507_627D_C3A9),
            (33, 0xCA50_BEC2_065D_CB13),
            (64, 0xFC56_AC29_2131_B999),
            (65, 0x05B3_55FD_4048_5EC1),
            (128, 0x717E_76E5_DE6C_8475),
            (129, 0x3EC1_BFD3_4139_F7BB),
            (8192, 0xD4D7_3CB1_089E_0DC0),
        ] {
            let key: Vec<u8> = (0..length).map(|at: usize| (at * 37 + 200) as u8).collect();
            assert_eq!(key_hash(&key), hash, "{length} bytes");
        }
    }
}
