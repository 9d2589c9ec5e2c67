//! The recorder of histories.

use std::sync::Arc;

use quorate_integration::history::*;

fn key() -> Arc<str> {
    Arc::from("/k")
}

#[test]
fn history_is_ordered_by_invocation() {
    let recorder: Recorder<&str, u32> = Recorder::new();

    let first = recorder.invoke(ClientId(1), &key(), "first");
    let second = recorder.invoke(ClientId(2), &key(), "second");
    second.returned(2);
    first.returned(1);

    let history = recorder.history();
    let calls: Vec<_> = history.operations.iter().map(|operation| operation.call).collect();
    assert_eq!(calls, ["first", "second"]);
    assert_eq!(history.answered(), 2);
    for operation in &history.operations {
        assert!(matches!(operation.outcome, Outcome::Returned { at, .. } if at >= operation.invoked));
    }
}

#[test]
fn dropped_operation_has_an_unknown_outcome() {
    let recorder: Recorder<&str, u32> = Recorder::new();

    drop(recorder.invoke(ClientId(1), &key(), "lost"));

    assert!(recorder.history().operations[0].outcome.is_unknown());
}

#[test]
fn unapplied_operation_is_removed_from_the_history() {
    let recorder: Recorder<&str, u32> = Recorder::new();

    recorder.invoke(ClientId(1), &key(), "refused").never_happened();
    recorder.invoke(ClientId(1), &key(), "done").returned(1);

    assert_eq!(recorder.history().operations.len(), 1);
}

#[test]
fn concurrent_clients_record_into_one_history() {
    let recorder: Recorder<u32, u32> = Recorder::new();

    std::thread::scope(|scope| {
        for client in 0..8 {
            let recorder = recorder.clone();
            scope.spawn(move || {
                for call in 0..100 {
                    recorder.invoke(ClientId(client), &key(), call).returned(call);
                }
            });
        }
    });

    let history = recorder.history();
    assert_eq!(history.answered(), 800);
    assert!(history.operations.is_sorted_by_key(|operation| operation.invoked));
}
