//! Labels writes as operator actions, which the server records in its audit log.

use quorate_proto::v1::{self, action::Kind, request::Op};

use crate::op;

/// The server keeps no more than this.
const ABOUT_CHARS_MAX: usize = 2_048;

tokio::task_local! {
    static ACTION: v1::Action;
}

/// Labels the writes that `write` sends as an action on `about`, which must not contain node data. Each of them is
/// logged, so `write` should be only the one that performs the action. Cancel safe if `write` is.
pub fn audited<F: IntoFuture>(kind: Kind, about: &str, write: F) -> impl Future<Output = F::Output> + use<F> {
    let action = v1::Action { kind: kind.into(), about: about.chars().take(ABOUT_CHARS_MAX).collect() };
    ACTION.scope(action, write.into_future())
}

/// The label of the enclosing [`audited`], unless `op` only reads nodes or creates a missing parent.
pub(crate) fn label(op: &Op) -> Option<v1::Action> {
    let is_parent = || matches!(op, Op::Create(create) if create.mode() == v1::CreateMode::Container);
    let is_failure = || matches!(op, Op::GetAcl(request) if request.identity);
    ACTION.try_with(|action| (op::is_write(op) && !is_parent() || is_failure()).then(|| action.clone())).ok().flatten()
}
