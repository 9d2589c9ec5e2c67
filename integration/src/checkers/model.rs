//! Sequential models, against which histories are checked.
//!
//! Each model is pure and covers only the operations that the tests use. It is written from the guarantees, independently
//! of the code under test.

use std::{fmt::Debug, hash::Hash};

/// The sequential specification of one object.
pub trait Model {
    /// The state between two operations.
    type State: Clone + Eq + Hash + Debug;
    /// A request.
    type Call: Clone + Debug;
    /// A response.
    type Reply: Clone + Debug;

    /// Returns the state before the first operation.
    fn initial(&self) -> Self::State;

    /// Returns the state after `call`, or `None` if `call` would not return `reply` in this state.
    fn step(&self, state: &Self::State, call: &Self::Call, reply: &Self::Reply) -> Option<Self::State>;

    /// Returns the state after a `call` whose response is unknown, or `None` if it would not change this state.
    fn step_unknown(&self, state: &Self::State, call: &Self::Call) -> Option<Self::State>;
}

/// One node with its data and version.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodeModel;

/// A request to a node. Each write has a unique value, so that a read identifies the write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeCall {
    /// Creates the node.
    Create {
        /// The initial data.
        value: u64,
    },
    /// Replaces the data.
    Set {
        /// The new data.
        value: u64,
        /// The expected version, if the write is conditional.
        version: Option<i32>,
    },
    /// Deletes the node.
    Delete {
        /// The expected version, if the deletion is conditional.
        version: Option<i32>,
    },
    /// Reads the data.
    Get,
    /// Checks whether the node exists.
    Exists,
}

/// The response to a [`NodeCall`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeReply {
    /// The node was created.
    Created,
    /// The data was replaced.
    Set {
        /// The new version.
        version: i32,
    },
    /// The node was deleted.
    Deleted,
    /// The response to `Get`.
    Got {
        /// The data.
        value: u64,
        /// The version of the data.
        version: i32,
    },
    /// The response to `Exists`.
    Exists {
        /// The version, or `None` if the node does not exist.
        version: Option<i32>,
    },
    /// The node does not exist.
    NoNode,
    /// The node already exists.
    NodeExists,
    /// The node does not have the expected version.
    BadVersion,
}

/// The state of an existing node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct NodeState {
    /// The data.
    pub value: u64,
    /// How often the data was replaced.
    pub version: i32,
}

impl NodeModel {
    /// Applies `call`, and returns the new state and the response.
    pub fn execute(state: Option<NodeState>, call: NodeCall) -> (Option<NodeState>, NodeReply) {
        let has_version = |wanted: Option<i32>, node: NodeState| wanted.is_none_or(|version| version == node.version);
        match (call, state) {
            (NodeCall::Create { value }, None) => (Some(NodeState { value, version: 0 }), NodeReply::Created),
            (NodeCall::Create { .. }, Some(_)) => (state, NodeReply::NodeExists),
            (NodeCall::Exists, _) => (state, NodeReply::Exists { version: state.map(|node| node.version) }),
            (_, None) => (None, NodeReply::NoNode),
            (NodeCall::Get, Some(NodeState { value, version })) => (state, NodeReply::Got { value, version }),
            (NodeCall::Set { version, .. } | NodeCall::Delete { version }, Some(node))
                if !has_version(version, node) =>
            {
                (state, NodeReply::BadVersion)
            }
            (NodeCall::Set { value, .. }, Some(node)) => {
                let version = node.version + 1;
                (Some(NodeState { value, version }), NodeReply::Set { version })
            }
            (NodeCall::Delete { .. }, Some(_)) => (None, NodeReply::Deleted),
        }
    }
}

impl Model for NodeModel {
    type State = Option<NodeState>;
    type Call = NodeCall;
    type Reply = NodeReply;

    fn initial(&self) -> Self::State {
        None
    }

    fn step(&self, state: &Self::State, call: &NodeCall, reply: &NodeReply) -> Option<Self::State> {
        let (after, expected) = Self::execute(*state, *call);
        (expected == *reply).then_some(after)
    }

    fn step_unknown(&self, state: &Self::State, call: &NodeCall) -> Option<Self::State> {
        let (after, _) = Self::execute(*state, *call);
        (after != *state).then_some(after)
    }
}

/// The sequence counter of a parent node: each number is greater than all earlier ones.
///
/// Gaps are allowed, because creations with an unknown outcome may have used numbers.
#[derive(Clone, Copy, Debug, Default)]
pub struct SequenceModel;

/// The creation of a sequential node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CreateSequential;

/// The sequence number in the name of the created node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SequenceNumber(pub u64);

impl Model for SequenceModel {
    type State = Option<u64>;
    type Call = CreateSequential;
    type Reply = SequenceNumber;

    fn initial(&self) -> Self::State {
        None
    }

    fn step(&self, state: &Self::State, _: &CreateSequential, reply: &SequenceNumber) -> Option<Self::State> {
        state.is_none_or(|last| reply.0 > last).then_some(Some(reply.0))
    }

    fn step_unknown(&self, _: &Self::State, _: &CreateSequential) -> Option<Self::State> {
        // Gaps are allowed, so an unknown number does not constrain later ones.
        None
    }
}
