//! Finds the sections of a PEM file, however an editor or a shell command saved it.
//!
//! A strict parser recognizes a section only at the start of a line and skips everything else, so a byte-order mark or a
//! missing newline hides a certificate. Here every `BEGIN` and `END` marker is either part of a section or an error.
//!
//! The `pem` crate cannot replace this scanner. It rejects sections that are commented out, ignores a truncated last
//! section, reports no lines, and does not decode keys in constant time.

use rustls_pki_types::{PrivatePkcs8KeyDer, pem::PemObject as _};

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

/// One `BEGIN` ... `END` block.
pub(crate) struct Section {
    pub(crate) label: String,
    /// The line of the `BEGIN` marker, counted from 1.
    pub(crate) line: usize,
    body: String,
}

impl Section {
    /// Whether the body is encrypted in OpenSSL's traditional format.
    pub(crate) fn has_encryption_header(&self) -> bool {
        self.body.contains("Proc-Type:")
    }

    pub(crate) fn decode(&self) -> Result<Vec<u8>, String> {
        // Labelled as a key, any section goes through the library's constant-time base64 decoder.
        let body: String = self.body.split_whitespace().collect();
        let section = format!("{BEGIN}PRIVATE KEY{DASHES}\n{body}\n{END}PRIVATE KEY{DASHES}\n");
        let decoded = PrivatePkcs8KeyDer::from_pem_slice(section.as_bytes());
        decoded.map(|der| der.secret_pkcs8_der().to_vec()).map_err(|_| {
            format!("the PEM section at line {} is not valid base64; copy the file again from its source", self.line)
        })
    }
}

/// Returns all sections that are not commented out with `#`, or the reason why the file is malformed.
pub(crate) fn sections(bytes: &[u8]) -> Result<Vec<Section>, String> {
    // PEM is ASCII. Dropping all other bytes removes byte-order marks and decodes UTF-16, even in part of a file.
    let text: String = bytes.iter().filter(|byte| matches!(byte, 1..=0x7f)).map(|byte| char::from(*byte)).collect();
    // JSON and environment files escape line breaks.
    let text = text.replace("\r\n", "\n").replace('\r', "\n").replace("\\r", "").replace("\\n", " ");
    let mut sections = Vec::new();
    let mut rest = text.as_str();
    let mut line = 1;
    loop {
        let (before, after) = rest.split_once(BEGIN).map_or((rest, None), |(before, after)| (before, Some(after)));
        if let Some((skipped, _)) = before.split_once(END) {
            let line = line + skipped.matches('\n').count();
            return Err(format!("the END marker at line {line} has no BEGIN marker; restore the -----BEGIN line"));
        }
        let Some(after) = after else { return Ok(sections) };
        line += before.matches('\n').count();
        let unclosed = || format!("the PEM section at line {line} has no END marker; check if the file is truncated");
        let (label, after) = after.split_once(DASHES).ok_or_else(unclosed)?;
        let closed = after.split_once(&format!("{END}{label}{DASHES}")).filter(|(body, _)| !body.contains(BEGIN));
        let (body, after) = closed.ok_or_else(unclosed)?;
        let prefix = before.rsplit('\n').next().unwrap_or_default().trim_matches([' ', '\t', '"', '\'', '\x1a']);
        if prefix.is_empty() {
            sections.push(Section { label: label.into(), line, body: body.into() });
        } else if !(prefix.starts_with('#') && body.contains('#')) {
            return Err(format!("line {line} has text before the BEGIN marker; move the marker to its own line"));
        }
        line += body.matches('\n').count();
        rest = after;
    }
}
