//! The models that histories are checked against.

use quorate_integration::model::*;

#[test]
fn node_model_responds_like_zookeeper() {
    let mut node = None;
    let mut check = |call, expected| {
        let (after, reply) = NodeModel::execute(node, call);
        assert_eq!(reply, expected, "{call:?} at {node:?}");
        node = after;
    };

    check(NodeCall::Get, NodeReply::NoNode);
    check(NodeCall::Exists, NodeReply::Exists { version: None });
    check(NodeCall::Set { value: 1, version: None }, NodeReply::NoNode);
    check(NodeCall::Create { value: 1 }, NodeReply::Created);
    check(NodeCall::Create { value: 2 }, NodeReply::NodeExists);
    check(NodeCall::Set { value: 3, version: Some(1) }, NodeReply::BadVersion);
    check(NodeCall::Set { value: 3, version: Some(0) }, NodeReply::Set { version: 1 });
    check(NodeCall::Get, NodeReply::Got { value: 3, version: 1 });
    check(NodeCall::Exists, NodeReply::Exists { version: Some(1) });
    check(NodeCall::Delete { version: Some(0) }, NodeReply::BadVersion);
    check(NodeCall::Delete { version: Some(1) }, NodeReply::Deleted);
    check(NodeCall::Delete { version: None }, NodeReply::NoNode);
    check(NodeCall::Create { value: 4 }, NodeReply::Created);
    check(NodeCall::Get, NodeReply::Got { value: 4, version: 0 });
}

#[test]
fn repeated_sequence_number_is_rejected() {
    let first =
        SequenceModel.step(&None, &CreateSequential, &SequenceNumber(0)).expect("the first number is always valid");

    assert_eq!(SequenceModel.step(&first, &CreateSequential, &SequenceNumber(0)), None);
    assert!(SequenceModel.step(&first, &CreateSequential, &SequenceNumber(5)).is_some());
}
