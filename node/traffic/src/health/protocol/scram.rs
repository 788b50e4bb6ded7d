//! SCRAM-SHA-256 without channel binding (RFC 5802, RFC 7677): the server gets a proof instead of the password, and
//! proves that it knows the password, too.

use openssl::base64::{decode_block, encode_block};
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::memcmp;
use openssl::pkcs5::pbkdf2_hmac;
use openssl::pkey::PKey;
use openssl::sha::sha256;
use openssl::sign::Signer;

use super::Unhealthy;
use crate::health::password::Password;

/// The name of the method.
pub(super) const NAME: &str = "SCRAM-SHA-256";
/// `n,,` in base64: no channel binding.
const NO_BINDING: &str = "c=biws";
/// Maximum number of iterations that a server may require. 4096 are usual, and this many take a tenth of a second.
const ROUNDS_MAX: u32 = 200_000;

/// The input of a key derivation, which takes milliseconds and has the same result each time for one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::health) struct Stretch {
    password: Password,
    salt: Vec<u8>,
    rounds: u32,
}

impl Stretch {
    /// Derives the key with PBKDF2.
    pub(in crate::health) fn run(&self) -> Result<[u8; 32], ErrorStack> {
        let mut key = [0; 32];
        // SASLprep (RFC 4013). PostgreSQL takes the bytes as they are where it fails.
        let raw = self.password.as_bytes();
        let prepared = str::from_utf8(raw).ok().and_then(|text| stringprep::saslprep(text).ok());
        let password = prepared.as_deref().filter(|text| !text.is_empty()).map_or(raw, str::as_bytes);
        let rounds = self.rounds as usize;
        pbkdf2_hmac(password, &self.salt, rounds, MessageDigest::sha256(), &mut key).map(|()| key)
    }
}

/// The client's state in one SCRAM authentication.
#[derive(Debug, Default)]
pub(in crate::health) struct Scram {
    /// The messages of both sides so far, without proofs (`AuthMessage` in RFC 5802).
    transcript: String,
    /// The signature that the server must send.
    expected: Vec<u8>,
}

fn hmac(key: &[u8], text: &[u8]) -> Result<Vec<u8>, ErrorStack> {
    let key = PKey::hmac(key)?;
    Signer::new(MessageDigest::sha256(), &key)?.sign_oneshot_to_vec(text)
}

fn protocol_error(what: &str) -> Unhealthy {
    Unhealthy::Failed(format!("{NAME} authentication failed: {what}"))
}

/// The value of `letter=value`.
fn field<'t>(text: &'t str, letter: &str) -> Option<&'t str> {
    text.split(',').find_map(|field| field.strip_prefix(letter)?.strip_prefix('='))
}

impl Scram {
    /// The first message. Servers that know the user already ignore the name.
    pub(super) fn first(&mut self, nonce: &str) -> String {
        self.transcript = format!("n=,r={nonce}");
        format!("n,,{}", self.transcript)
    }

    /// Processes the server-first message.
    pub(super) fn challenged(&mut self, text: &[u8], password: &Password) -> Result<Stretch, Unhealthy> {
        let text = str::from_utf8(text).map_err(|_| protocol_error("the server's message is not text"))?;
        let own = field(&self.transcript, "r").unwrap_or_default();
        let nonce = field(text, "r").filter(|nonce| nonce.starts_with(own) && nonce.len() > own.len());
        let nonce = nonce.ok_or_else(|| protocol_error("the server's nonce does not match"))?;
        let salt = field(text, "s").and_then(|salt| decode_block(salt).ok()).filter(|salt| !salt.is_empty());
        let salt = salt.ok_or_else(|| protocol_error("the server sends no salt"))?;
        let rounds = field(text, "i").and_then(|rounds| rounds.parse().ok()).unwrap_or(0);
        if !(1..=ROUNDS_MAX).contains(&rounds) {
            return Err(protocol_error(&format!(
                "the server requires {rounds} iterations, and the limit is {ROUNDS_MAX}"
            )));
        }
        self.transcript = format!("{},{text},{NO_BINDING},r={nonce}", self.transcript);
        Ok(Stretch { password: password.clone(), salt, rounds })
    }

    /// The last message, with the proof.
    pub(super) fn proof(&mut self, salted: &[u8; 32]) -> Result<String, ErrorStack> {
        let client = hmac(salted, b"Client Key")?;
        let signature = hmac(&sha256(&client), self.transcript.as_bytes())?;
        self.expected = hmac(&hmac(salted, b"Server Key")?, self.transcript.as_bytes())?;
        let proof: Vec<u8> = client.iter().zip(signature).map(|(one, other)| one ^ other).collect();
        let nonce = self.transcript.rsplit(",r=").next().unwrap_or_default();
        Ok(format!("{NO_BINDING},r={nonce},p={}", encode_block(&proof)))
    }

    /// Verifies the server's signature.
    pub(super) fn proven(&self, text: &[u8]) -> Result<(), Unhealthy> {
        let proof = str::from_utf8(text).ok().and_then(|text| decode_block(field(text, "v")?).ok());
        match proof {
            Some(proof) if proof.len() == self.expected.len() && memcmp::eq(&proof, &self.expected) => Ok(()),
            _ => Err(protocol_error("the server does not prove that it knows the password")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677 section 3, whose user has a name.
    #[test]
    fn the_rfc_example_is_reproduced() {
        let password = Password::of_file(b"pencil").unwrap();
        let mut scram = Scram::default();
        assert_eq!(scram.first("rOprNGfwEbeRWgbNEkqO"), "n,,n=,r=rOprNGfwEbeRWgbNEkqO");
        scram.transcript = "n=user,r=rOprNGfwEbeRWgbNEkqO".to_owned();
        let challenge =
            b"r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
        let key = scram.challenged(challenge, &password).unwrap().run().unwrap();
        assert_eq!(
            scram.proof(&key).unwrap(),
            "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
        );
        assert_eq!(scram.proven(b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="), Ok(()));
        assert!(scram.proven(b"v=7rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=").is_err());
        assert!(scram.proven(b"e=other-error").is_err());
    }

    #[test]
    fn excessive_iterations_and_a_foreign_nonce_are_refused() {
        let password = Password::of_file(b"pencil").unwrap();
        let ask = |challenge: &str| {
            let mut scram = Scram::default();
            scram.first("abc");
            scram.challenged(challenge.as_bytes(), &password).map(|stretch| stretch.rounds)
        };
        assert_eq!(ask("r=abcdef,s=W22Z,i=4096"), Ok(4096));
        for wrong in ["r=abcdef,s=W22Z,i=200001", "r=abcdef,s=W22Z,i=0", "r=abcdef,s=W22Z", "r=abcdef,i=1"] {
            assert!(ask(wrong).is_err(), "{wrong}");
        }
        assert!(ask("r=abc,s=W22Z,i=1").is_err() && ask("r=xyzdef,s=W22Z,i=1").is_err());
    }
}
