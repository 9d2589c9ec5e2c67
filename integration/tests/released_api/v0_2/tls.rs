//! `quorate_tls`.

use std::{
    error::Error,
    fmt::Display,
    io,
    path::{Path, PathBuf},
    str::FromStr,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, SystemTime},
};

use quorate_tls::{
    authority::{Authority, IssueError, Issued, Request},
    invitation::{Guest, Invitation, InvitationError, NotAnInvitation},
    *,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};

use super::any;

type Chain = Vec<CertificateDer<'static>>;

api! {
    (it: Acceptor, connector: Connector, certificates: Arc<Certificates>, socket: TcpStream, host: &str) {
        Acceptor::new(certificates, Clients::HaveCertificates, &[HTTP2]).for_members() => Acceptor;
        it.accept(socket).await => io::Result<Stream>;
        it.accept_or_give_back(socket).await => Result<Stream, (io::Error, Option<TcpStream>)>;
        Connector::new(certificates, &[HTTP2]).to_member(1u8, host).to_any_member(host).to_sidecar(host) => Connector;
        connector.certificates() => &Arc<Certificates>;
        connector.connect(socket, host).await => io::Result<Stream>;
        look(socket, host).await => io::Result<Chain>;
    }
    (it: &mut Stream, cx: &mut Context<'_>, bytes: &[u8]) {
        (it.tcp(), it.is_secured(), it.is_flushed()) => (&TcpStream, bool, bool);
        it.certificate() => Option<&CertificateDer<'static>>;
        it.poll_read_ready(cx) => Poll<io::Result<()>>;
        it.first_byte().await => io::Result<Option<u8>>;
        it.try_write(bytes) => io::Result<usize>;
    }
    (it: &Authority, issued: &Issued, request: &Request, path: &Path, bytes: &[u8], text: &str) {
        Authority::new(text) => Result<Authority, IssueError>;
        Authority::parse(path, bytes) => Result<Authority, LoadError>;
        [it.to_pem(), it.certificate_pem(), issued.certificate_pem(), issued.key_pem()] => [String; 4];
        it.issue(request) => Result<Issued, IssueError>;
        it.invite(text, vec![String::new()], Duration::ZERO) => Invitation;
        it.welcome(bytes, bytes, Duration::ZERO) => Result<(String, Chain), InvitationError>;
        Request { name: String::new(), hosts: vec![String::new()], member: Some(1u8), lasts: Duration::ZERO } => Request;
        Issued { chain: Chain::new(), key: any() } => Issued;
    }
    (it: &Invitation, guest: Guest, chain: Chain) {
        (it.name(), it.claims(), it.authority(&chain)) => (&str, Vec<u8>, Option<&CertificateDer<'static>>);
        Guest::new() => Result<Guest, IssueError>;
        (guest.public_key(), guest.certified(chain)) => (Vec<u8>, Issued);
        [InvitationError::Form(NotAnInvitation), InvitationError::Issue(any::<IssueError>())] => [InvitationError; 2];
        [InvitationError::Forged, InvitationError::Ended] => [InvitationError; 2];
    }
    (it: &Certificate, der: &CertificateDer<'_>, path: &Path, bytes: &[u8], text: &str, error: &io::Error) {
        Certificate::read(der) => Option<Certificate>;
        [it.is_for_host(text), it.is_of_member(1u8, text, Some(it)), it.has_member_id()] => [bool; 3];
        [it.names(), pem_of(der), refused_caller(error)] => [String; 3];
        certificates_in(path, bytes) => Result<Vec<Certificate>, LoadError>;
        (is_host(text), is_http2_refusal(bytes), http2_refusal(text)) => (bool, bool, Vec<u8>);
        [TlsError::with_server(error, text, Some(it)), TlsError::of_server(any(), text, None)] => [TlsError; 2];
        TlsError::tls_there(text) => TlsError;
    }
    (it: &Certificates, loaded: &Loaded, own: Own, path: PathBuf, request: Box<Request>, error: LoadError) {
        Sources { own: Some(own), authorities: Some(path.clone()), revoked: Some(path), found_at: Some(String::new()) } => Sources;
        Certificates::load(Sources::default()) => Result<Certificates, LoadError>;
        it.authority() => Result<Option<Authority>, LoadError>;
        (it.renews_itself(), it.current()) => (bool, Arc<Loaded>);
        [it.refresh(), it.refresh_in_time(), Change::Nothing, Change::Replaced, Change::Refused(error)] => [Change; 5];
        [loaded.certificate(), loaded.first_to_end()] => [Option<&Certificate>; 2];
        Own::Files { certificate: path.clone(), key: path } => Own;
        Own::Issued { authority: path, request } => Own;
    }
    (path: PathBuf, reason: String) {
        [LoadError::NoProvider, LoadError::System { reason }] => [LoadError; 2];
        LoadError::Read { path, reason } => LoadError;
        LoadError::Unfit { path, reason } => LoadError;
        LoadError::Missing { path, what: "", hint: "" } => LoadError;
        LoadError::OtherKey { key: path.clone(), certificate: path } => LoadError;
        Clients::MayHaveCertificates => Clients;
        [Problem::Expired, Problem::NotYetValid, Problem::WrongName, Problem::UnknownIssuer] => [Problem; 4];
        [Problem::PlainThere, Problem::TlsThere, Problem::Wanted, Problem::Refused, Problem::Other] => [Problem; 5];
    }
}

fields! {
    Certificate {
        subject: String, issuer: String, hosts: Vec<String>, uris: Vec<String>, valid_from: SystemTime,
        valid_until: SystemTime, is_authority: bool, is_for_servers: bool, is_for_clients: bool,
    }
    Invitation { addresses: Vec<String> }
    TlsError { problem: Problem, message: String }
}

implements! {
    [Clone + Eq] for Certificate, Own, Request, Sources;
    [Copy + Eq] for Clients, NotAnInvitation;
    [Eq] for Change;
    [Clone + Eq + Display + FromStr<Err = NotAnInvitation>] for Invitation;
    [Clone + Eq + Error] for LoadError, NotAnInvitation, TlsError;
    [Error + From<IssueError>] for IssueError, InvitationError;
    [AsyncRead + AsyncWrite + From<TcpStream>] for Stream;
    [] for Acceptor, Authority, Certificates, Connector, Guest, Issued, Loaded;
}
