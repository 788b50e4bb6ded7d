//! Connection IDs. Each is one block of AES, so that observers can neither link nor forge them.
//!
//! | bytes | content |
//! |---|---|
//! | 2 | the node |
//! | 4 | a random number of the process |
//! | 2 | the worker |
//! | 4 | a counter |
//! | 4 | zero, as a check |
//!
//! Processes of different versions exchange packets, so this layout must not change.

use std::sync::Arc;
use std::time::Duration;

use openssl::cipher::Cipher;
use openssl::cipher_ctx::{CipherCtx, CipherCtxRef};
use openssl::error::ErrorStack;
use parking_lot::Mutex;
use quinn_proto::{ConnectionId, ConnectionIdGenerator};

use super::Keys;

const ID_LEN: usize = 16;

/// The worker that has a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Owner {
    pub(crate) node: u16,
    pub(crate) process: u32,
    pub(crate) worker: u16,
}

struct Aes(CipherCtx);

impl Aes {
    fn new(keys: &Keys, encrypts: bool) -> Result<Self, ErrorStack> {
        let mut context = CipherCtx::new()?;
        let init = if encrypts { CipherCtxRef::encrypt_init } else { CipherCtxRef::decrypt_init };
        init(&mut context, Some(Cipher::aes_128_ecb()), Some(&keys.ids), None)?;
        context.set_padding(false);
        Ok(Self(context))
    }

    fn apply(&mut self, block: [u8; ID_LEN]) -> u128 {
        // The library wants room for a further block.
        let mut output = [[0; ID_LEN]; 2];
        self.0.cipher_update(&block, Some(output.as_flattened_mut())).expect("a block needs no memory");
        u128::from_be_bytes(output[0])
    }
}

pub(crate) struct IdReader(Aes);

impl IdReader {
    pub(crate) fn new(keys: &Keys) -> Result<Self, ErrorStack> {
        Aes::new(keys, false).map(Self)
    }

    /// The owner of a datagram's first packet; `None` if this cluster has not made its ID (RFC 8999 section 5).
    pub(crate) fn owner(&mut self, datagram: &[u8]) -> Option<Owner> {
        let id = match datagram {
            [0..0x80, id @ ..] => id,
            [_, _, _, _, _, length, id @ ..] if usize::from(*length) == ID_LEN => id,
            _ => return None,
        };
        let plain = self.0.apply(*id.first_chunk()?);
        let owner = Owner {
            node: (plain >> 112) as u16,
            process: (plain >> 80) as u32,
            worker: (plain >> 64) as u16,
        };
        (plain as u32 == 0).then_some(owner)
    }
}

/// Makes the IDs of one worker. The endpoint's settings want a factory, so clones share their state.
#[derive(Clone)]
pub(crate) struct IdWriter {
    owner: Owner,
    cipher_and_counter: Arc<Mutex<(Aes, u32)>>,
}

impl IdWriter {
    pub(crate) fn new(keys: &Keys, owner: Owner) -> Result<Self, ErrorStack> {
        Ok(Self { owner, cipher_and_counter: Arc::new(Mutex::new((Aes::new(keys, true)?, 0))) })
    }
}

impl ConnectionIdGenerator for IdWriter {
    fn generate_cid(&mut self) -> ConnectionId {
        let (cipher, counter) = &mut *self.cipher_and_counter.lock();
        *counter = counter.wrapping_add(1);
        let Owner { node, process, worker } = self.owner;
        let plain = u128::from(node) << 112
            | u128::from(process) << 80
            | u128::from(worker) << 64
            | u128::from(*counter) << 32;
        ConnectionId::new(&cipher.apply(plain.to_be_bytes()).to_be_bytes())
    }

    fn cid_len(&self) -> usize {
        ID_LEN
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}
