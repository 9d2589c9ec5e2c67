//! The certificates a program uses now. They are read again when their files change, as a whole or not at all.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls::{RootCertStore, crypto::CryptoProvider, server::WebPkiClientVerifier, sign::CertifiedKey};
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

#[cfg(feature = "issue")]
use crate::authority::{Authority, Request};
use crate::{
    certificate::Certificate,
    files::{self, LoadError},
    provider, times,
};

/// Files are looked at this often at most. Watching them misses how Kubernetes exchanges them.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// Where certificates come from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sources {
    /// What this program shows of itself.
    pub own: Option<Own>,
    /// A file with the authorities that others must have theirs from. Without it they are those of `own` if it is
    /// [`Own::Issued`], and otherwise those of the system.
    pub authorities: Option<PathBuf>,
    /// A file with lists of revoked certificates.
    pub revoked: Option<PathBuf>,
    /// A host that the own certificate must be for: where others find this program.
    pub found_at: Option<String>,
}

/// What a program shows of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Own {
    /// A certificate with its chain, and its key.
    Files {
        /// The file of the certificate.
        certificate: PathBuf,
        /// The file of the key; it may be the same.
        key: PathBuf,
    },
    /// Issued here, and again before it ends.
    #[cfg(feature = "issue")]
    Issued {
        /// The file of the authority.
        authority: PathBuf,
        /// What it is for.
        request: Box<Request>,
    },
}

/// A set of certificates that fit together.
#[derive(Debug)]
pub struct Loaded {
    pub(crate) provider: Arc<CryptoProvider>,
    pub(crate) own: Option<Arc<CertifiedKey>>,
    pub(crate) authorities: Arc<RootCertStore>,
    pub(crate) revoked: Vec<CertificateRevocationListDer<'static>>,
    certificate: Option<Certificate>,
    first_to_end: Option<Certificate>,
    loaded: SystemTime,
}

/// What was made of the newest set of certificates.
#[derive(Debug)]
pub(crate) struct Made<T>(Mutex<Option<(Arc<Loaded>, Arc<T>)>>);

impl<T> Default for Made<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Made<T> {
    /// Makes it unless it was made of this set.
    pub(crate) fn of<E>(&self, loaded: Arc<Loaded>, make: impl FnOnce(&Loaded) -> Result<T, E>) -> Result<Arc<T>, E> {
        let mut made = self.0.lock();
        if let Some((of, made)) = &*made
            && Arc::ptr_eq(of, &loaded)
        {
            return Ok(made.clone());
        }
        let new = Arc::new(make(&loaded)?);
        *made = Some((loaded, new.clone()));
        Ok(new)
    }
}

/// What looking at the files again came to.
#[derive(Debug, PartialEq, Eq)]
pub enum Change {
    /// Nothing has changed.
    Nothing,
    /// New certificates are used from now on.
    Replaced,
    /// The new files cannot be used, so the old ones stay. Said once for each state of the files.
    Refused(LoadError),
}

/// The certificates a program uses now.
#[derive(Debug)]
pub struct Certificates {
    sources: Sources,
    current: ArcSwap<Loaded>,
    look: Mutex<Look>,
}

#[derive(Debug)]
struct Look {
    at: Instant,
    /// Of all that was read last.
    seen: u64,
    /// Whether that was refused. It is tried again, for a certificate may only have been early.
    is_refused: bool,
}

impl Certificates {
    /// Reads and checks them.
    pub fn load(sources: Sources) -> Result<Self, LoadError> {
        let content = Content::read(&sources)?;
        let loaded = Loaded::of(&sources, &content)?;
        let look = Look { at: Instant::now(), seen: content.hash(), is_refused: false };
        Ok(Self { sources, current: ArcSwap::from_pointee(loaded), look: Mutex::new(look) })
    }

    /// The authority that issues the own certificate, as it is now. Reads its file, so it may block.
    #[cfg(feature = "issue")]
    pub fn authority(&self) -> Result<Option<Authority>, LoadError> {
        let Some(Own::Issued { authority, .. }) = &self.sources.own else { return Ok(None) };
        Authority::parse(authority, &files::read(authority)?).map(Some)
    }

    /// Whether the own certificate is followed by the next one without anybody's help.
    pub fn renews_itself(&self) -> bool {
        !matches!(self.sources.own, None | Some(Own::Files { .. }))
    }

    /// Those that are used now.
    pub fn current(&self) -> Arc<Loaded> {
        self.current.load_full()
    }

    /// Reads them again if the last look was some time ago, and soon if the own certificate has ended. Reads files, so it may
    /// block.
    pub fn refresh_in_time(&self) -> Change {
        let has_ended = self.current().certificate().is_some_and(|own| own.valid_until <= SystemTime::now());
        let pause = if has_ended { LOOK_EVERY / 5 } else { LOOK_EVERY };
        if self.look.lock().at.elapsed() < pause { Change::Nothing } else { self.refresh() }
    }

    /// Reads them again. Reads files, so it may block.
    pub fn refresh(&self) -> Change {
        let mut look = self.look.lock();
        look.at = Instant::now();
        let (seen, loaded) = match Content::read(&self.sources) {
            Ok(content) => {
                let seen = content.hash();
                if seen == look.seen && !look.is_refused && !self.current.load().is_due(&self.sources) {
                    return Change::Nothing;
                }
                (seen, Loaded::of(&self.sources, &content))
            }
            Err(error) => {
                let mut hasher = DefaultHasher::new();
                error.to_string().hash(&mut hasher);
                (hasher.finish(), Err(error))
            }
        };
        let is_known = std::mem::replace(&mut look.seen, seen) == seen;
        look.is_refused = loaded.is_err();
        match loaded {
            Ok(loaded) => {
                self.current.store(Arc::new(loaded));
                Change::Replaced
            }
            Err(_) if is_known => Change::Nothing,
            Err(error) => Change::Refused(error),
        }
    }
}

impl Loaded {
    /// What this program shows of itself.
    pub fn certificate(&self) -> Option<&Certificate> {
        self.certificate.as_ref()
    }

    /// Of that certificate, those of its chain and the trusted authority above them, the one that expires first.
    pub fn first_to_end(&self) -> Option<&Certificate> {
        self.first_to_end.as_ref()
    }

    /// Whether a certificate that was issued here should be followed by the next one: halfway through its time.
    fn is_due(&self, sources: &Sources) -> bool {
        #[cfg(feature = "issue")]
        if let (Some(Own::Issued { .. }), Some(certificate)) = (&sources.own, &self.certificate) {
            let lasts = certificate.valid_until.duration_since(self.loaded).unwrap_or_default();
            return SystemTime::now() > self.loaded + lasts / 2;
        }
        _ = (sources, self.loaded);
        false
    }

    fn of(sources: &Sources, content: &Content) -> Result<Self, LoadError> {
        let provider = provider()?;
        let own = content.own(sources)?;
        let certificate = own.as_ref().and_then(|own| Certificate::read(own.0.first()?));
        let first_to_end = own.as_ref().and_then(|own| content.first_to_end(&own.0));
        let own = match own {
            Some((chain, key)) => Some(Arc::new(certified(sources, chain, key, &provider)?)),
            None => None,
        };
        if let (Some(certificate), Some(path)) = (&certificate, content.own_path(sources)) {
            check(certificate, sources).map_err(|reason| LoadError::Unfit { path: path.into(), reason })?;
        }
        let revoked = match (&sources.revoked, &content.revoked) {
            (Some(path), Some(text)) => files::revocations(path, text)?,
            _ => Vec::new(),
        };
        let authorities = Arc::new(content.authorities(sources)?);
        if let Some(path) = &sources.revoked {
            // Otherwise every handshake would find it out.
            let verifier = WebPkiClientVerifier::builder_with_provider(authorities.clone(), provider.clone());
            verifier.with_crls(revoked.iter().cloned()).build().map_err(|error| LoadError::Read {
                path: path.clone(),
                reason: format!("{error}; lists must be of version 2 (for `openssl ca`, set crlnumber)"),
            })?;
        }
        Ok(Self { provider, own, authorities, revoked, certificate, first_to_end, loaded: SystemTime::now() })
    }
}

fn certified(
    sources: &Sources,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, LoadError> {
    CertifiedKey::from_der(chain, key, provider).map_err(|error| match &sources.own {
        Some(Own::Files { certificate, key }) => match error {
            rustls::Error::InconsistentKeys(_) => {
                LoadError::OtherKey { key: key.clone(), certificate: certificate.clone() }
            }
            other => LoadError::Unfit { path: certificate.clone(), reason: format!("cannot be used: {other}") },
        },
        _ => LoadError::Unfit { path: PathBuf::new(), reason: format!("cannot be used: {error}") },
    })
}

/// Whether others will accept it, as far as that can be told here.
fn check(certificate: &Certificate, sources: &Sources) -> Result<(), String> {
    let now = SystemTime::now();
    if certificate.valid_until <= now {
        return Err(format!("expired {}", times::from_now(certificate.valid_until)));
    }
    if certificate.valid_from > now {
        return Err(format!("is valid only {}: is the clock right?", times::from_now(certificate.valid_from)));
    }
    let Some(host) = &sources.found_at else { return Ok(()) };
    if !certificate.is_for_servers || !certificate.is_for_clients {
        let missing = if certificate.is_for_servers { "clients (clientAuth)" } else { "servers (serverAuth)" };
        return Err(format!("is not for {missing}, and members are both"));
    }
    if !certificate.has_member_id() && !certificate.is_for_host(host) {
        return Err(format!("is for {}, and not for {host}, where the list finds this member", certificate.names()));
    }
    Ok(())
}

/// What the files hold.
#[derive(Default)]
struct Content {
    certificate: Option<Vec<u8>>,
    key: Option<Vec<u8>>,
    authorities: Option<Vec<u8>>,
    revoked: Option<Vec<u8>>,
}

type OwnCertificate = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

impl Content {
    fn read(sources: &Sources) -> Result<Self, LoadError> {
        let (certificate, key) = match &sources.own {
            Some(Own::Files { certificate, key }) => (Some(files::read(certificate)?), Some(files::read(key)?)),
            #[cfg(feature = "issue")]
            Some(Own::Issued { authority, .. }) => (Some(files::read(authority)?), None),
            None => (None, None),
        };
        let authorities = sources.authorities.as_deref().map(files::read).transpose()?;
        let revoked = sources.revoked.as_deref().map(files::read).transpose()?;
        Ok(Self { certificate, key, authorities, revoked })
    }

    fn hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (&self.certificate, &self.key, &self.authorities, &self.revoked).hash(&mut hasher);
        hasher.finish()
    }

    fn own_path<'a>(&self, sources: &'a Sources) -> Option<&'a Path> {
        match &sources.own {
            Some(Own::Files { certificate, .. }) => Some(certificate),
            #[cfg(feature = "issue")]
            Some(Own::Issued { .. }) => None,
            None => None,
        }
    }

    fn own(&self, sources: &Sources) -> Result<Option<OwnCertificate>, LoadError> {
        match (&sources.own, &self.certificate, &self.key) {
            (Some(Own::Files { certificate, key }), Some(chain), Some(secret)) => {
                Ok(Some((files::certificates(certificate, chain)?, files::key(key, secret)?)))
            }
            #[cfg(feature = "issue")]
            (Some(Own::Issued { authority, request }), Some(text), _) => {
                let issued = Authority::parse(authority, text)?.issue(request);
                let issued =
                    issued.map_err(|error| LoadError::Unfit { path: authority.clone(), reason: error.to_string() })?;
                Ok(Some((issued.chain, issued.key)))
            }
            _ => Ok(None),
        }
    }

    fn first_to_end(&self, chain: &[CertificateDer<'_>]) -> Option<Certificate> {
        let chain: Vec<_> = chain.iter().filter_map(Certificate::read).collect();
        // A file that cannot be read is refused as that of the authorities.
        let trusted = self.authorities.as_ref().and_then(|text| files::certificates(Path::new(""), text).ok());
        let top = chain.last()?;
        let above = trusted.iter().flatten().filter_map(Certificate::read).filter(|one| one.subject == top.issuer);
        // One that was renewed may stand beside the one before it.
        let above = above.max_by_key(|one| one.valid_until);
        chain.into_iter().chain(above).min_by_key(|one| one.valid_until)
    }

    fn authorities(&self, sources: &Sources) -> Result<RootCertStore, LoadError> {
        let mut store = RootCertStore::empty();
        let named = match (&sources.authorities, &self.authorities, &sources.own, &self.certificate) {
            (Some(path), Some(text), _, _) => Some((path, text)),
            #[cfg(feature = "issue")]
            (None, _, Some(Own::Issued { authority, .. }), Some(text)) => Some((authority, text)),
            _ => None,
        };
        if let Some((path, text)) = named {
            let (added, _) = store.add_parsable_certificates(files::certificates(path, text)?);
            if added == 0 {
                return Err(LoadError::Missing { path: path.clone(), what: "certificate of an authority", hint: "" });
            }
            return Ok(store);
        }
        let found = rustls_native_certs::load_native_certs();
        let (added, _) = store.add_parsable_certificates(found.certs);
        if added == 0 {
            let reason = found.errors.first().map_or_else(|| "none was found".into(), ToString::to_string);
            return Err(LoadError::System { reason });
        }
        Ok(store)
    }
}
