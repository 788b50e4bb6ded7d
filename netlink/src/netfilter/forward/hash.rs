//! The hash that chooses a client's bucket: Bob Jenkins's lookup3, as Linux has it (linux/jhash.h).

use std::net::SocketAddr;

use super::BUCKETS;
use crate::netfilter::nft::set::socket;

/// The seed must be the same on all nodes and in all versions. A new holder then finds the server of a connection even
/// without its copy.
pub(super) const SEED: u32 = 0x5eed;

/// The bucket of a client, as the kernel computes it.
#[must_use]
pub fn bucket(client: SocketAddr, with_port: bool) -> usize {
    let mut key = socket(client.ip(), client.port());
    if !with_port {
        key.truncate(key.len() - 4);
    }
    // Scaled like this, not by a remainder, as the kernel does.
    ((u64::from(jhash(&key, SEED)) * BUCKETS as u64) >> 32) as usize
}

fn jhash(key: &[u8], seed: u32) -> u32 {
    let start = 0xdead_beef_u32.wrapping_add(key.len() as u32).wrapping_add(seed);
    let (mut a, mut b, mut c) = (start, start, start);
    let mut rest = key;
    while rest.len() > 12 {
        let (words, after) = rest.split_at(12);
        add(&mut [&mut a, &mut b, &mut c], words);
        for bits in [[4, 6, 8], [16, 19, 4]] {
            a = a.wrapping_sub(c) ^ c.rotate_left(bits[0]);
            c = c.wrapping_add(b);
            b = b.wrapping_sub(a) ^ a.rotate_left(bits[1]);
            a = a.wrapping_add(c);
            c = c.wrapping_sub(b) ^ b.rotate_left(bits[2]);
            b = b.wrapping_add(a);
        }
        rest = after;
    }
    add(&mut [&mut a, &mut b, &mut c], rest);
    c = (c ^ b).wrapping_sub(b.rotate_left(14));
    a = (a ^ c).wrapping_sub(c.rotate_left(11));
    b = (b ^ a).wrapping_sub(a.rotate_left(25));
    c = (c ^ b).wrapping_sub(b.rotate_left(16));
    a = (a ^ c).wrapping_sub(c.rotate_left(4));
    b = (b ^ a).wrapping_sub(a.rotate_left(14));
    (c ^ b).wrapping_sub(b.rotate_left(24))
}

/// Adds up to three words to the state, in the host's byte order.
fn add(state: &mut [&mut u32; 3], words: &[u8]) {
    for (sum, word) in state.iter_mut().zip(words.chunks(4)) {
        let mut bytes = [0; 4];
        bytes[..word.len()].copy_from_slice(word);
        **sum = sum.wrapping_add(u32::from_ne_bytes(bytes));
    }
}
