//! ZooKeeper's four-letter words. A connection that starts with one receives a text response and is closed.

use std::time::Duration;

use super::{ZookeeperService, frame_stream::FrameStream};
use quorate_tree::AccessRequest;

use crate::{config::FourLetterWord, front::access::Requester, session::Right};

mod listings;
mod metrics;
mod server;
mod sizes;

/// How long the client has to read the response.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// Sends the response to `word`, and closes the connection.
pub(crate) async fn answer(word: FourLetterWord, stream: &mut FrameStream, service: &ZookeeperService) {
    let text = if !service.settings.zookeeper.four_letter_words.allow(word) {
        format!("{word} is not executed because it is not in the whitelist.\n")
    } else if let Err(reason) = authorize(word, stream, service) {
        format!("{word} is not executed because {reason}.\n")
    } else {
        text(word, service).await
    };
    // The client may have disconnected.
    let _ = stream.send(text.as_bytes(), ANSWER_WITHIN).await;
    stream.finish().await;
}

/// Fails with the reason unless the client may run `word`. The words of health probes are open to all.
/// Those that expose sessions or reset statistics need the `sessions` permission.
fn authorize(word: FourLetterWord, stream: &FrameStream, service: &ZookeeperService) -> Result<(), String> {
    use FourLetterWord as W;

    let identify = || service.access.identify(Some(&stream.caller()), None);
    let op = match word {
        W::Ruok | W::Srvr | W::Isro => return Ok(()),
        W::Mntr | W::Conf | W::Envi | W::Dirs | W::Gtmk | W::Hash => {
            return identify().map(drop).map_err(|denied| format!("the client is not admitted: {}", denied.0));
        }
        W::Stat => "stat",
        W::Cons => "cons",
        W::Dump => "dump",
        W::Wchs => "wchs",
        W::Wchc => "wchc",
        W::Wchp => "wchp",
        W::Crst => "crst",
        W::Srst => "srst",
    };
    // Words that list node paths also need read access to the whole tree.
    let names_nodes = matches!(word, W::Dump | W::Wchc | W::Wchp);
    let may_read = |requester: &Requester| {
        service.member.replica().read(|tree| !tree.access().refuses(&requester.1.identities, AccessRequest::Read("/")))
    };
    let is_operator = identify().is_ok_and(|requester| {
        service.access.check(&requester, Right::Sessions, op).is_ok() && (!names_nodes || may_read(&requester))
    });
    if is_operator { Ok(()) } else { Err("it is for operators".to_owned()) }
}

async fn text(word: FourLetterWord, service: &ZookeeperService) -> String {
    use FourLetterWord as W;

    // These words also work while the member is not serving clients.
    match word {
        W::Ruok => return "imok".into(),
        W::Envi => return server::environment(),
        W::Gtmk => return "0".into(),
        W::Isro => return server::read_only(service).into(),
        _ => {}
    }
    if !service.is_serving() && service.read_only().is_none() {
        return "This ZooKeeper instance is not currently serving requests\n".into();
    }
    let sizes = sizes::DirSizes::measure(&service.settings.storage.data_dir);
    match word {
        W::Srvr => server::summary(service, ""),
        W::Stat => server::summary(service, &listings::clients(service)),
        W::Mntr => metrics::all(service, sizes.await),
        W::Conf => server::configuration(service, sizes.await),
        W::Dirs => server::directories(sizes.await),
        W::Hash => server::digest(service),
        W::Cons => listings::connections(service),
        W::Dump => listings::sessions(service),
        W::Wchs => listings::watch_summary(service),
        W::Wchc => listings::watches_by_session(service),
        W::Wchp => listings::watches_by_path(service),
        W::Crst => {
            service.connections.reset_connections();
            "Connection stats reset.\n".into()
        }
        W::Srst => {
            service.connections.reset();
            metrics::reset(service);
            "Server stats reset.\n".into()
        }
        W::Ruok | W::Envi | W::Gtmk | W::Isro => String::new(),
    }
}
