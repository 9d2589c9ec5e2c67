//! Recipes that are named by arbitrary text.

use quorate_recipes::{Counter, Election, RwLock, Semaphore, SharedValue, lock::node_name};

use super::support::{client, in_time, patient_ensemble};

#[quorate_testkit::test]
async fn any_text_names_its_own_recipe() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let short = ["a", "A", "a/leases", "a%2Fleases", "locks", "leases", "", "%", "/", ".", "..", "\0", "😀"];
    let long = [255, 256, 100_000].map(|bytes| "/".repeat(bytes));

    // Everything stays held, so two texts with the same name would conflict.
    let mut held = Vec::new();
    for text in short.into_iter().chain(long.iter().map(String::as_str)) {
        let path = |parent: &str| format!("{parent}/{}", node_name(text));

        let election = Election::builder(&client, path("/elections")).build().unwrap();
        let leadership = in_time(election.campaign()).await.unwrap();
        assert_eq!(election.participants().await.unwrap().len(), 1);

        let semaphore = Semaphore::new(&client, path("/semaphores"), 1).unwrap();
        let permit = semaphore.try_acquire(1).await.unwrap().unwrap();
        assert!(semaphore.try_acquire(1).await.unwrap().is_none());

        let lock = RwLock::new(&client, path("/locks")).unwrap();
        let writer = lock.try_write().await.unwrap().unwrap();
        assert!(lock.try_read().await.unwrap().is_none());

        let value = SharedValue::json::<u32>(&client, path("/values")).unwrap();
        assert_eq!(value.update(|value| *value += 1).await.unwrap(), 1);
        assert_eq!(Counter::new(&client, path("/counters")).unwrap().increment().await.unwrap(), 1);

        held.push((leadership, permit, writer));
    }
}
