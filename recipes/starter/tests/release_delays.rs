//! The release delays of leaders, partitions and jobs are settings.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use quorate_starter::{Boot, Result, testing::TestService};
use quorate_testkit::wait::eventually;

type Starts = Arc<Mutex<Vec<Instant>>>;

async fn start_and_panic<C>(starts: Starts, _: C) -> Result<()> {
    starts.lock().push(Instant::now());
    panic!("injected");
}

#[quorate_testkit::test]
async fn task_that_panics_starts_again_after_its_release_delay() {
    for kind in ["leaders", "partitions", "jobs"] {
        let starts = Starts::default();
        let state = starts.clone();
        let wiring = async move |boot: Boot| {
            let service = boot.service(state);
            anyhow::Ok(match kind {
                "leaders" => service.leader("relay", start_and_panic),
                "partitions" => service.partitions("relay", ["eu"], start_and_panic),
                _ => service.job("relay", start_and_panic),
            })
        };
        let mut builder = TestService::builder()
            .set("spring.application.name", "orders")
            .set(format!("quorate.{kind}.relay.release-delay"), "3s");
        if kind == "jobs" {
            builder = builder.set("quorate.jobs.relay.every", "100ms");
        }

        let service = builder.start(wiring).await.unwrap();

        let gap = eventually("a second start", async || starts.lock().first_chunk().map(|[a, b]| *b - *a)).await;
        assert!(gap >= Duration::from_secs(3), "{kind}: {gap:?}");
        service.stop().await.unwrap();
    }
}
