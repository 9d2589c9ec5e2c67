//! Multis: their operations are applied in sequence, and rolled back if one of them fails.

use smallvec::SmallVec;

use crate::{
    MultiOp, Outcome, Refusal, Refused, Reply, Tree, Zxid,
    path::parent_of,
    state::node::{Kind, Life, Node, Retention},
    work::{Undo, Work},
};

impl Tree {
    pub(crate) fn multi(&mut self, ops: &[MultiOp], mzxids: &[Option<Zxid>], work: &mut Work<'_>) -> Outcome {
        if ops.len() > self.limits.multi_ops_max {
            return Err(Refusal::LimitExceeded.into());
        }
        work.undo = Some(SmallVec::new());
        let mut replies = Vec::with_capacity(ops.len());
        for (index, op) in ops.iter().enumerate() {
            let mzxid = mzxids.get(index).copied().flatten();
            let result = match op {
                MultiOp::Create(create) => self.create(create, work),
                MultiOp::SetData(set) => self.set_data(set, mzxid, work),
                MultiOp::Delete(delete) => self.delete(delete, mzxid, work),
                MultiOp::Check(check) => self.check(check, mzxid, work),
            };
            match result {
                Ok(reply) => replies.push(reply),
                Err(reason) => {
                    self.roll_back(work);
                    return Err(Refused { reason, failed_op: Some(index as u32) });
                }
            }
        }
        for undo in work.undo.take().into_iter().flatten() {
            if let Undo::Delete { id, .. } = undo {
                self.nodes.remove(id);
            }
        }
        Ok(Reply::Multi(replies))
    }

    pub(crate) fn roll_back(&mut self, work: &mut Work<'_>) {
        work.changes.clear();
        for undo in work.undo.take().into_iter().flatten().rev() {
            match undo {
                Undo::Create { id, parent_pzxid, queue_base } => {
                    let parent = self.nodes.get(id).parent;
                    let path = self.nodes.path(id);
                    self.detach(id, &path);
                    self.nodes.remove(id);
                    self.change_node(parent, parent_of(&path), |node| {
                        let directory = node.directory_mut();
                        directory.created -= 1;
                        directory.queue_base = queue_base;
                        directory.pzxid = parent_pzxid;
                    });
                }
                Undo::Delete { id, parent_pzxid } => {
                    let parent = self.nodes.get(id).parent;
                    let path = self.nodes.path(id);
                    let restore = |node: &mut Node| node.directory_mut().pzxid = parent_pzxid;
                    self.change_node(parent, parent_of(&path), restore);
                    self.attach(id, &path);
                }
                Undo::Keep { id } => {
                    let path = self.nodes.path(id);
                    self.change_node(id, &path, |node| node.life = Life::new(Kind::Container(Retention::Implicit)));
                }
                Undo::Usage { id, data } => {
                    let path = self.nodes.path(id);
                    self.change_node(id, &path, |node| node.data = data);
                }
                Undo::SetData { id, data, mzxid, mtime_ms } => {
                    let path = self.nodes.path(id);
                    self.change_node(id, &path, |node| {
                        node.data = data;
                        node.mzxid = mzxid;
                        node.mtime_ms = mtime_ms;
                        node.version = node.version.wrapping_sub(1);
                    });
                    self.show_usages(&path);
                    self.quota_node_set(&path);
                }
            }
        }
    }
}
