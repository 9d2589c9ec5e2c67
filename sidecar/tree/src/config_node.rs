//! `/zookeeper/config`, which lists the members for ZooKeeper clients. The ensemble updates it, which fires its
//! watches.

use crate::{
    Change, Tree,
    state::node::{Data, NodeId},
    work::Work,
    writes::CONFIG,
};

/// The data version that ZooKeeper reports for this node after an update.
const VERSION: i32 = -1;

impl Tree {
    /// Returns the server lines of `/zookeeper/config`, without the final version line. Empty if there are none.
    #[must_use]
    pub fn published_config(&self) -> String {
        let data = self.nodes.get(self.config_node()).data.as_slice();
        let text = String::from_utf8_lossy(data);
        text.rsplit_once("\nversion=").map_or_else(|| text.clone().into_owned(), |(servers, _)| servers.to_owned())
    }

    pub(crate) fn publish_config(&mut self, servers: &str, work: &mut Work<'_>) {
        if self.published_config() == servers {
            return;
        }
        let text = match servers {
            "" => String::new(),
            _ => format!("{servers}\nversion={:x}", work.zxid.0),
        };
        let zxid = work.zxid;
        let stamp_ms = work.stamp_ms;
        self.change_node(self.config_node(), CONFIG, |node| {
            node.data = Data::copy_of(Some(text.as_bytes()));
            node.mzxid = zxid;
            node.mtime_ms = stamp_ms;
            node.version = VERSION;
        });
        work.changes.push(Change::DataChanged { path: CONFIG.to_owned() });
    }

    fn config_node(&self) -> NodeId {
        self.nodes.find(CONFIG).expect("the config node cannot be deleted")
    }
}
