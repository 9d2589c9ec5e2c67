//! Programs that shake hands, with files as people have them.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use quorate_tls::{
    Acceptor, Certificate, Certificates, Change, Clients, Connector, LoadError, Own, Problem, Sources, Stream,
    TlsError,
    authority::{Authority, Issued, Request},
    refused_caller,
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

const DAY: Duration = Duration::from_secs(24 * 3_600);

struct Pki {
    dir: TempDir,
    authority: Authority,
}

fn request(name: &str, hosts: &[&str]) -> Request {
    Request {
        name: name.into(),
        hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
        member: None,
        lasts: DAY,
    }
}

impl Pki {
    fn new() -> Self {
        let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new("Acme").unwrap());
        fs::write(dir.path().join("ca.pem"), authority.certificate_pem()).unwrap();
        Self { dir, authority }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes a certificate and its key, and says where they are.
    fn issue(&self, file: &str, request: &Request) -> Sources {
        let issued = self.authority.issue(request).unwrap();
        let own = Own::Files { certificate: self.path(file), key: self.path(&format!("{file}.key")) };
        let Own::Files { certificate, key } = &own else { unreachable!() };
        fs::write(certificate, issued.certificate_pem()).unwrap();
        fs::write(key, issued.key_pem()).unwrap();
        Sources { own: Some(own), authorities: Some(self.path("ca.pem")), ..Sources::default() }
    }

    fn load(&self, file: &str, request: &Request) -> Arc<Certificates> {
        Arc::new(Certificates::load(self.issue(file, request)).unwrap())
    }

    fn nobody(&self) -> Arc<Certificates> {
        let sources = Sources { authorities: Some(self.path("ca.pem")), ..Sources::default() };
        Arc::new(Certificates::load(sources).unwrap())
    }
}

/// Both ends of a handshake, and of what was said after it.
async fn meet(acceptor: &Acceptor, connector: &Connector, host: &str) -> (io::Result<Stream>, io::Result<Stream>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let accepting = async {
        let mut stream = acceptor.accept(listener.accept().await.unwrap().0).await?;
        stream.write_all(b"welcome").await?;
        stream.flush().await?;
        Ok(stream)
    };
    let connecting = async {
        let mut stream = connector.connect(TcpStream::connect(address).await.unwrap(), host).await?;
        let mut told = [0; 7];
        stream.read_exact(&mut told).await?;
        Ok(stream)
    };
    tokio::join!(accepting, connecting)
}

fn told(ended: io::Result<Stream>, own: Option<&Certificate>) -> (Problem, String) {
    let TlsError { problem, message, .. } = TlsError::with_server(&ended.unwrap_err(), "q1:7101", own);
    (problem, message)
}

#[tokio::test]
async fn each_end_learns_who_the_other_one_is() {
    let pki = Pki::new();
    let server = Acceptor::new(pki.load("q1", &request("q1", &["q1"])), Clients::HaveCertificates, &[b"h2"]);
    let client = Connector::new(pki.load("web", &request("web", &[])), &[b"h2"]);

    let (server, client) = meet(&server, &client, "q1").await;

    let caller = Certificate::read(server.unwrap().certificate().unwrap()).unwrap();
    assert_eq!((caller.subject.as_str(), caller.issuer.as_str()), ("CN=web", "CN=Acme"));
    assert!(caller.is_for_clients && !caller.is_for_servers);
    assert_eq!(Certificate::read(client.unwrap().certificate().unwrap()).unwrap().hosts, ["q1"]);
}

#[tokio::test]
async fn each_problem_has_a_sentence_on_both_sides() {
    let pki = Pki::new();
    let own = pki.load("q1", &request("q1", &["q1", "127.0.0.1"]));
    let server = Acceptor::new(own, Clients::HaveCertificates, &[]);
    let web = pki.load("web", &request("web", &[]));

    let (_, ended) = meet(&server, &Connector::new(web.clone(), &[]), "q7").await;
    let (problem, message) = told(ended, None);
    assert_eq!(problem, Problem::WrongName);
    assert!(message.starts_with("q1:7101 has a certificate for q1, 127.0.0.1: use such a name"), "{message}");

    let (refused, ended) = meet(&server, &Connector::new(pki.nobody(), &[]), "q1").await;
    assert_eq!(refused_caller(&refused.unwrap_err()), "it has no certificate");
    let expected = "q1:7101 wants a certificate, and was shown none".into();
    assert_eq!(told(ended, None), (Problem::Wanted, expected));

    let stranger = Pki::new();
    let theirs = stranger.issue("web", &request("web", &[]));
    let theirs = Sources { authorities: Some(pki.path("ca.pem")), ..theirs };
    let theirs = Arc::new(Certificates::load(theirs).unwrap());
    let (refused, ended) = meet(&server, &Connector::new(theirs.clone(), &[]), "q1").await;
    let why = "its certificate comes from an authority that is not known here";
    assert_eq!(refused_caller(&refused.unwrap_err()), why);
    let (problem, message) = told(ended, theirs.current().certificate());
    assert_eq!(problem, Problem::Refused);
    assert!(message.starts_with("q1:7101 did not accept our certificate (CN=web): "), "{message}");

    let (_, ended) = meet(&server, &Connector::new(stranger.nobody(), &[]), "q1").await;
    assert_eq!(told(ended, None).0, Problem::UnknownIssuer);
}

#[tokio::test]
async fn a_server_without_tls_is_told_from_a_broken_one() {
    let connector = Connector::new(Pki::new().nobody(), &[]);
    for (answer, expected) in [
        (&b"HTTP/1.1 400 Bad Request\r\n\r\n"[..], "q1:7101 speaks plain text: use http://"),
        (b"", "q1:7101 ended the handshake"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let answering = async {
            let mut stream = listener.accept().await.unwrap().0;
            let mut hello = [0; 5];
            stream.read_exact(&mut hello).await.unwrap();
            stream.write_all(answer).await.unwrap();
            stream.shutdown().await.unwrap();
            // A reset would take the answer away.
            while stream.read(&mut [0; 1024]).await.unwrap_or(0) > 0 {}
        };
        let connecting = async { connector.connect(TcpStream::connect(address).await.unwrap(), "q1").await };

        let ((), ended) = tokio::join!(answering, connecting);

        let (problem, message) = told(ended, None);
        assert_eq!(problem, Problem::PlainThere);
        assert!(message.starts_with(expected), "{message}");
    }
}

#[tokio::test]
async fn a_member_is_known_by_its_id_or_else_by_its_host() {
    let pki = Pki::new();
    let member = |id| Request { member: Some(id), ..request("quorate", &["localhost"]) };
    let client = |id, host| Connector::new(pki.load("m", &member(9)), &[]).to_member(id, host);
    let client_by_host = |id, host| Connector::new(pki.load("h", &request("q9", &["q9"])), &[]).to_member(id, host);

    let two = Acceptor::new(pki.load("two", &member(2)), Clients::HaveCertificates, &[]);
    assert!(meet(&two, &client(2, "localhost"), "localhost").await.1.is_ok());
    assert!(meet(&two, &client(2, "elsewhere"), "elsewhere").await.1.is_ok(), "the id is in it");
    assert_eq!(told(meet(&two, &client(3, "localhost"), "localhost").await.1, None).0, Problem::WrongName);

    let by_host = Acceptor::new(pki.load("q2", &request("q2", &["*.acme.example"])), Clients::HaveCertificates, &[]);
    assert!(meet(&by_host, &client_by_host(2, "q2.acme.example"), "q2.acme.example").await.1.is_ok());
    assert_eq!(told(meet(&by_host, &client_by_host(2, "q2"), "q2").await.1, None).0, Problem::WrongName);
    let ended = meet(&by_host, &client(2, "q2.acme.example"), "q2.acme.example").await.1;
    assert_eq!(told(ended, None).0, Problem::WrongName, "where members have ids, a host is not enough");
}

#[test]
fn only_a_member_has_the_certificate_of_one() {
    let pki = Pki::new();
    let read = |request: &Request| Certificate::read(&pki.authority.issue(request).unwrap().chain[0]).unwrap();

    assert!(!read(&request("web", &[])).is_of_member(1, "q1", None));
    assert!(!read(&request("q1", &[])).is_of_member(1, "q1", None), "the common name is no host");
    let server = read(&request("", &["q1"]));
    assert!(server.is_of_member(1, "q1", Some(&server)));
    let two = read(&Request { member: Some(2), ..request("", &["q1"]) });
    assert!(!two.is_of_member(1, "q1", None));
    assert!(!server.is_of_member(1, "q1", Some(&two)), "members have ids, so it is another server on that host");
    let mut both = two.clone();
    both.uris.push("quorate://member/1".into());
    assert!(!both.is_of_member(1, "q1", None) && !both.is_of_member(2, "q1", None));
    let of_another = Authority::new("another").unwrap().issue(&request("", &["q1"])).unwrap();
    assert!(
        Certificate::read(&of_another.chain[0]).unwrap().is_of_member(1, "q1", Some(&two)),
        "while one is replaced"
    );
}

fn exchange(from: &Path, to: &Path) {
    fs::rename(from, to).unwrap();
}

#[tokio::test]
async fn new_files_count_once_they_fit_together() {
    let pki = Pki::new();
    let certificates = pki.load("q1", &request("old", &["q1"]));
    let server = Acceptor::new(certificates.clone(), Clients::MayHaveCertificates, &[]);
    let client = Connector::new(pki.nobody(), &[]);
    let shown = async || {
        let stream = meet(&server, &client, "q1").await.1.unwrap();
        Certificate::read(stream.certificate().unwrap()).unwrap().subject
    };
    pki.issue("next", &request("new", &["q1"]));

    assert_eq!(certificates.refresh(), Change::Nothing);
    pki.issue("q1", &Request { lasts: Duration::ZERO, ..request("expired", &["q1"]) });
    assert!(matches!(certificates.refresh(), Change::Refused(LoadError::Unfit { .. })));
    exchange(&pki.path("next.key"), &pki.path("q1.key"));
    assert!(matches!(certificates.refresh(), Change::Refused(LoadError::OtherKey { .. })));
    assert_eq!(certificates.refresh(), Change::Nothing, "it is said once");
    assert_eq!(shown().await, "CN=old");
    let whole = fs::read(pki.path("next")).unwrap();
    fs::write(pki.path("q1"), &whole[..whole.len() / 3]).unwrap();
    assert!(matches!(certificates.refresh(), Change::Refused(LoadError::Missing { .. })));
    fs::remove_file(pki.path("q1")).unwrap();
    assert!(matches!(certificates.refresh(), Change::Refused(LoadError::Read { .. })));
    assert_eq!(shown().await, "CN=old");
    exchange(&pki.path("next"), &pki.path("q1"));

    assert_eq!(certificates.refresh(), Change::Replaced);
    assert_eq!(shown().await, "CN=new");
}

#[test]
fn files_that_cannot_be_used_are_refused_with_the_next_step() {
    let pki = Pki::new();
    let sources = pki.issue("q1", &request("q1", &["q1"]));
    let refused = |sources: &Sources| Certificates::load(sources.clone()).unwrap_err().to_string();
    let place = Sources { found_at: Some("q2".into()), ..sources.clone() };
    assert!(
        refused(&place).ends_with("q1 is for q1, and not for q2, where the list finds this member"),
        "{}",
        refused(&place)
    );
    let client = Sources { found_at: Some("q2".into()), ..pki.issue("web", &request("web", &[])) };
    assert!(refused(&client).ends_with("is not for servers (serverAuth), and members are both"));
    let expired = pki.issue("old", &Request { lasts: Duration::ZERO, ..request("old", &["q1"]) });
    assert!(refused(&expired).contains("old expired "), "{}", refused(&expired));

    for (content, hint) in [
        (&b""[..], "has no certificate: it is empty"),
        (b"\x30\x82\x01", "has no certificate in PEM; `openssl pkcs12"),
        (b"\xfe\xed\xfe\xed", "has no certificate in PEM; `keytool"),
        (b"hello", "has no certificate in PEM"),
    ] {
        fs::write(pki.path("q1"), content).unwrap();
        assert!(refused(&sources).contains(hint), "{}", refused(&sources));
    }
}

#[tokio::test]
async fn one_file_is_all_that_a_member_needs() {
    let pki = Pki::new();
    fs::write(pki.path("authority.pem"), pki.authority.to_pem()).unwrap();
    let member = |id| {
        let request = Request { member: Some(id), ..request(&format!("member {id}"), &["localhost"]) };
        let own = Own::Issued { authority: pki.path("authority.pem"), request: Box::new(request) };
        Arc::new(Certificates::load(Sources { own: Some(own), ..Sources::default() }).unwrap())
    };
    let server = Acceptor::new(member(1), Clients::HaveCertificates, &[]).for_members();
    let client = Connector::new(member(2), &[]).to_member(1, "localhost");

    let (server, client) = meet(&server, &client, "localhost").await;

    assert!(client.is_ok());
    let caller = Certificate::read(server.unwrap().certificate().unwrap()).unwrap();
    assert!(caller.is_of_member(2, "anywhere", None) && !caller.is_of_member(1, "localhost", None));
}

#[tokio::test]
async fn a_certificate_that_came_early_is_used_when_its_time_has_come() {
    let pki = Pki::new();
    let certificates = pki.load("q1", &request("old", &["q1"]));
    let (key, mut params) =
        (rcgen::KeyPair::generate().unwrap(), rcgen::CertificateParams::new(["new".into()]).unwrap());
    let begins = SystemTime::now() + Duration::from_secs(2);
    params.not_before = begins.into();
    let early = Issued { chain: vec![params.self_signed(&key).unwrap().into()], key: key.into() };
    fs::write(pki.path("q1"), early.certificate_pem()).unwrap();
    fs::write(pki.path("q1.key"), early.key_pem()).unwrap();

    certificates.refresh();
    passed(begins).await;
    certificates.refresh();

    assert_eq!(certificates.current().certificate().unwrap().hosts, ["new"]);
}

async fn passed(moment: SystemTime) {
    while let Ok(left) = moment.duration_since(SystemTime::now()) {
        tokio::time::sleep(left).await;
    }
}

#[tokio::test]
async fn a_ticket_ends_with_its_certificate() {
    let pki = Pki::new();
    let server = Acceptor::new(pki.load("q1", &request("q1", &["q1"])), Clients::HaveCertificates, &[]);
    // Longer ones are for a slow machine.
    for lasts in [2, 10, 60].map(Duration::from_secs) {
        let Ok(web) = Certificates::load(pki.issue("web", &Request { lasts, ..request("web", &[]) })) else { continue };
        let (ends, client) = (web.current().certificate().unwrap().valid_until, Connector::new(Arc::new(web), &[]));
        if meet(&server, &client, "q1").await.1.is_ok() {
            passed(ends).await;
            return assert!(meet(&server, &client, "q1").await.0.is_err());
        }
    }
    panic!("it never got in");
}

#[tokio::test]
async fn a_ticket_ends_with_its_authority() {
    let pki = Pki::new();
    let certificates = pki.load("q1", &request("q1", &["q1"]));
    let server = Acceptor::new(certificates.clone(), Clients::HaveCertificates, &[]);
    let client = Connector::new(pki.load("web", &request("web", &[])), &[]);
    meet(&server, &client, "q1").await.1.unwrap();

    exchange(&Pki::new().path("ca.pem"), &pki.path("ca.pem"));

    assert_eq!(certificates.refresh(), Change::Replaced);
    assert!(meet(&server, &client, "q1").await.0.is_err());
}

#[test]
fn files_with_which_no_handshake_would_work_are_refused() {
    let pki = Pki::new();
    fs::write(pki.path("crl"), "-----BEGIN X509 CRL-----\nMAA=\n-----END X509 CRL-----\n").unwrap();
    let sources = Sources { revoked: Some(pki.path("crl")), ..pki.issue("q1", &request("q1", &["q1"])) };
    assert!(Certificates::load(sources).unwrap_err().to_string().contains("version 2"));

    let wrong_order = Pki::new().authority.certificate_pem() + &pki.authority.to_pem();
    let refused = Authority::parse(Path::new("authority.pem"), wrong_order.as_bytes()).unwrap_err();
    assert!(refused.to_string().contains("must stand first"), "{refused}");
}

#[tokio::test]
async fn a_member_renews_its_certificate_after_half_of_its_time() {
    let pki = Pki::new();
    fs::write(pki.path("authority.pem"), pki.authority.to_pem()).unwrap();
    let [short, long] = [Duration::from_secs(4), DAY].map(|lasts| {
        let request = Box::new(Request { lasts, member: Some(1), ..request("member", &["q1"]) });
        let own = Some(Own::Issued { authority: pki.path("authority.pem"), request });
        Certificates::load(Sources { own, ..Sources::default() }).unwrap()
    });
    let ends = || short.current().certificate().unwrap().valid_until;
    let first = ends();

    passed(SystemTime::now() + Duration::from_millis(2_100)).await;

    assert_eq!((short.refresh(), long.refresh()), (Change::Replaced, Change::Nothing));
    assert!(ends() > first);
}
