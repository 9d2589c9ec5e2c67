//! Reads the JKS format: a list of length-prefixed entries, followed by a SHA-1 checksum that includes the password.
//!
//! The `jks` crate is not used because it panics on malformed keys and mis-encodes non-ASCII passwords.

use sha1_smol::{DIGEST_LENGTH, Sha1};

use super::{Entry, JKS, wrong_password};
use crate::der;

const PRIVATE_KEY: usize = 1;
const TRUSTED_CERTIFICATE: usize = 2;
/// A constant of the format.
const CHECKSUM_SALT: &[u8] = b"Mighty Aphrodite";

#[derive(Default)]
struct Store<'a> {
    certificates: Vec<Entry>,
    encrypted_keys: Vec<&'a [u8]>,
}

pub(super) fn certificates(bytes: &[u8], password: &str) -> Result<Vec<Entry>, String> {
    Ok(open(bytes, password)?.certificates)
}

/// Like ZooKeeper, decrypts the keys with the password of the store.
pub(super) fn keys(bytes: &[u8], password: &str) -> Result<Vec<Vec<u8>>, String> {
    let store = open(bytes, password)?;
    let keys: Vec<_> = store.encrypted_keys.iter().filter_map(|key| decrypt(key, &utf16(password))).collect();
    if !keys.is_empty() || store.encrypted_keys.is_empty() {
        Ok(keys)
    } else if password.is_empty() {
        Err(wrong_password(password))
    } else {
        Err("the key's password differs from the store's; make them equal with `keytool -keypasswd`".into())
    }
}

/// Without a password the checksum cannot be verified, but certificates can still be read, as with `keytool -list`.
fn open<'a>(bytes: &'a [u8], password: &str) -> Result<Store<'a>, String> {
    if !bytes.starts_with(&JKS) {
        return Err("JCEKS is not supported; convert it with `keytool -importkeystore -deststoretype pkcs12`".into());
    }
    let malformed = || "the JKS store is truncated or corrupt; check it with `keytool -list`".to_owned();
    let (body, checksum) = bytes.split_last_chunk::<DIGEST_LENGTH>().ok_or_else(malformed)?;
    let store = Reader(body).store().ok_or_else(malformed)?;
    if !password.is_empty() && sha1(&[&utf16(password), CHECKSUM_SALT, body]) != *checksum {
        return Err(wrong_password(password));
    }
    Ok(store)
}

/// The encrypted data is a salt, the key XORed with a chain of hashes, and a checksum.
fn decrypt(encrypted_key_info: &[u8], password: &[u8]) -> Option<Vec<u8>> {
    let (fields, _) = der::split(encrypted_key_info)?;
    let (_algorithm, rest) = der::split(fields)?;
    let (salt, rest) = der::split(rest)?.0.split_first_chunk::<DIGEST_LENGTH>()?;
    let (encrypted, checksum) = rest.split_last_chunk::<DIGEST_LENGTH>()?;
    let stream = std::iter::successors(Some(*salt), |previous| Some(sha1(&[password, previous]))).skip(1).flatten();
    let key: Vec<u8> = encrypted.iter().zip(stream).map(|(byte, mask)| byte ^ mask).collect();
    (sha1(&[password, &key]) == *checksum).then_some(key)
}

fn sha1(parts: &[&[u8]]) -> [u8; DIGEST_LENGTH] {
    Sha1::from(parts.concat()).digest().bytes()
}

fn utf16(password: &str) -> Vec<u8> {
    password.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn store(mut self) -> Option<Store<'a>> {
        let _magic = self.take(4)?;
        let version = self.number(4)?;
        let count = self.number(4)?;
        let mut store = Store::default();
        for _ in 0..count {
            let tag = self.number(4)?;
            let _alias = self.field(2)?;
            let _created = self.take(8)?;
            let chain_length = match tag {
                PRIVATE_KEY => {
                    store.encrypted_keys.push(self.field(4)?);
                    self.number(4)?
                }
                TRUSTED_CERTIFICATE => 1,
                _ => return None,
            };
            for position in 0..chain_length {
                if version > 1 {
                    let _certificate_type = self.field(2)?;
                }
                // Of a key's chain, Java trusts only the first certificate.
                store.certificates.push((self.field(4)?.to_vec(), position == 0));
            }
        }
        Some(store)
    }

    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    fn number(&mut self, width: usize) -> Option<usize> {
        Some(self.take(width)?.iter().fold(0, |number, byte| (number << 8) | usize::from(*byte)))
    }

    /// Reads bytes that are preceded by their length.
    fn field(&mut self, width: usize) -> Option<&'a [u8]> {
        let length = self.number(width)?;
        self.take(length)
    }
}
