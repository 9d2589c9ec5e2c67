//! Explains denials. Explanations are not replicated, and contain only what the client has sent or presented, so they
//! reveal neither the entries of an ACL nor other clients' rules.

use crate::{
    AccessRequest, Create, Identity, Join, MultiOp, Op, Permissions, Tree, access::to_create, allows,
    is_history_record, not_a_write, path::parent_of, record_author,
};

/// Describes a client in a denial.
#[doc(hidden)]
#[must_use]
pub fn requester_name(identities: &[Identity]) -> String {
    record_author(identities).unwrap_or_else(|| "an unauthenticated client".into())
}

impl Tree {
    /// Returns why a client may not read a node, or could not if the policy were enforced.
    #[doc(hidden)]
    #[must_use]
    pub fn explain_denied_read(&self, action: AccessRequest<'_>, identities: &[Identity]) -> Option<String> {
        let explain = |node: &str| self.explain(action, node, Permissions::READ, identities);
        explain(action.path()).or_else(|| explain(&self.hiding_record(action.path(), identities)?))
    }

    /// Returns why a write has failed with `NoAuth`, directly after it was applied.
    #[doc(hidden)]
    #[must_use]
    pub fn explain_denied_write(&self, op: &Op, failed_op: Option<u32>, identities: &[Identity]) -> Option<String> {
        let create = |create: &Create| {
            let denial =
                self.explain(to_create(create.node()), parent_of(&create.path), Permissions::CREATE, identities);
            denial.or_else(|| explain_record(&create.path))
        };
        let set = |path| {
            let denial = self.explain(AccessRequest::Write(path), path, Permissions::WRITE, identities);
            denial.or_else(|| explain_record(path))
        };
        let delete = |path| self.explain(AccessRequest::Write(path), parent_of(path), Permissions::DELETE, identities);
        match op {
            Op::Create(first) | Op::Join(Join { first, .. }) => create(first),
            Op::SetData(op) => set(&op.path),
            Op::Delete(op) => delete(&op.path),
            Op::SetAcl(op) => self.explain(AccessRequest::SetAcl(&op.path), &op.path, Permissions::ADMIN, identities),
            Op::Multi(ops) => match ops.get(failed_op? as usize)? {
                MultiOp::Create(op) => create(op),
                MultiOp::SetData(op) => set(&op.path),
                MultiOp::Delete(op) => delete(&op.path),
                MultiOp::Check(op) => self.explain_denied_read(AccessRequest::Read(&op.path), identities),
            },
            Op::Conditional(conditional) => self.explain_denied_write(conditional.write(), failed_op, identities),
            Op::Leave { .. } | not_a_write!() => None,
        }
    }

    /// `node` is the node whose ACL must grant `wanted`.
    fn explain(
        &self,
        action: AccessRequest<'_>,
        node: &str,
        wanted: Permissions,
        identities: &[Identity],
    ) -> Option<String> {
        let requester = requester_name(identities);
        let is_closed = self.nodes.find(node).is_some_and(|id| !allows(self.nodes.acl(id), wanted, identities));
        // The policy comes first, so that a client without a grant does not learn that the node exists.
        if is_closed && !self.access.refuses(identities, action) {
            let permission = match wanted {
                Permissions::READ => "READ",
                Permissions::WRITE => "WRITE",
                Permissions::CREATE => "CREATE",
                Permissions::DELETE => "DELETE",
                _ => "ADMIN",
            };
            return Some(format!("the ACL of {node:.1000} does not grant {requester} the {permission} permission"));
        }
        let key = match wanted {
            Permissions::READ => "read",
            Permissions::ADMIN => "acl",
            _ => "write",
        };
        let settings = self.access.history(action).map(|history| history.settings());
        let path = settings.as_deref().unwrap_or(action.path());
        let denial = || format!("the access policy does not grant {requester} {key} = [\"{path:.1000}\"]");
        self.access.would_refuse(identities, action).then(denial)
    }
}

fn explain_record(path: &str) -> Option<String> {
    is_history_record(path).then(|| "only an operator may change a history record, or name another author".into())
}
