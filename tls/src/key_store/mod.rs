//! Java key stores and trust stores (JKS and PKCS#12), and encrypted PKCS#8 keys.
//!
//! Without the `key-stores` feature, these formats are only recognized, so that the error can say how to convert them.

#[cfg(feature = "key-stores")]
mod jks;
#[cfg(feature = "key-stores")]
mod pkcs12;

#[cfg(feature = "key-stores")]
pub(crate) use pkcs12::decrypt_key;

use crate::der;

const JKS: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
const JCEKS: [u8; 4] = [0xce; 4];
/// The first field of a PKCS#12 store.
const VERSION_3: [u8; 3] = [2, 1, 3];

/// A certificate in DER, and whether Java trusts it when the store is a trust store.
type Entry = (Vec<u8>, bool);

pub(crate) fn is_key_store(bytes: &[u8]) -> bool {
    let is_pkcs12 = match bytes {
        // The length takes one byte, plus as many as that byte specifies.
        [der::SEQUENCE, length @ 0x80..=0x84, rest @ ..] => {
            rest.get(usize::from(length - 0x80)..).is_some_and(|fields| fields.starts_with(&VERSION_3))
        }
        _ => false,
    };
    is_pkcs12 || bytes.starts_with(&JKS) || bytes.starts_with(&JCEKS)
}

#[cfg(feature = "key-stores")]
pub(crate) fn certificates(bytes: &[u8], password: &str) -> Result<Vec<Entry>, String> {
    if bytes[0] == der::SEQUENCE { pkcs12::certificates(bytes, password) } else { jks::certificates(bytes, password) }
}

/// Returns the private keys in PKCS#8.
#[cfg(feature = "key-stores")]
pub(crate) fn keys(bytes: &[u8], password: &str) -> Result<Vec<Vec<u8>>, String> {
    if bytes[0] == der::SEQUENCE { pkcs12::keys(bytes, password) } else { jks::keys(bytes, password) }
}

/// Decodes the contents of a password file.
#[cfg(feature = "key-stores")]
pub(crate) fn decode_password(bytes: &[u8]) -> Result<String, String> {
    quorate_common::text::decode(bytes).map_err(|error| format!("{error}; save the file as UTF-8"))
}

/// Only zoo.cfg can set a password, so the message for a missing one must also suit programs without that file.
#[cfg(feature = "key-stores")]
fn wrong_password(password: &str) -> String {
    if password.is_empty() {
        return "the file needs a password, but none is set; convert it to unencrypted PEM".into();
    }
    "the password is wrong or the file is corrupt; check the store's password or passwordPath in zoo.cfg".into()
}

#[cfg(not(feature = "key-stores"))]
const CONVERT: &str = "key stores are not supported here; convert PKCS#12 to PEM with `openssl pkcs12 -nodes`, and JKS to \
                       PKCS#12 with `keytool -importkeystore`";

#[cfg(not(feature = "key-stores"))]
pub(crate) fn certificates(_: &[u8], _: &str) -> Result<Vec<Entry>, String> {
    Err(CONVERT.into())
}

#[cfg(not(feature = "key-stores"))]
pub(crate) fn keys(_: &[u8], _: &str) -> Result<Vec<Vec<u8>>, String> {
    Err(CONVERT.into())
}

/// No supported format has a password.
#[cfg(not(feature = "key-stores"))]
pub(crate) fn decode_password(_: &[u8]) -> Result<String, String> {
    Ok(String::new())
}

#[cfg(not(feature = "key-stores"))]
pub(crate) fn decrypt_key(_: &[u8], _: &str) -> Result<Vec<u8>, String> {
    Err("the private key is encrypted; decrypt it with `openssl pkey -in FILE -out KEY`".into())
}
