//! Rolling back random series of edits restores the exact nodes.

use fastrand::Rng;
use quorate::Client;
use quorate_recipes::config::{Config, ConfigError, Edit, History};

use super::{client, ensemble, nodes};

const SEEDS: u64 = 12;
const EDITS: usize = 8;
/// Nested nodes, parents with values, and several spellings of the same keys.
const PATHS: [&str; 10] = [
    "db",
    "db/url",
    "db.url",
    "db/pool/maxSize",
    "db/pool/max-size",
    "hosts/0",
    "hosts/1",
    "hosts[0]",
    "a/b/c/d",
    "größe %2F",
];
const DATA: [&[u8]; 5] = [b"", b"1", b"two\nlines", b"\xff\x00\xfe", b"\"{}\\"];

async fn seed_nodes(client: &Client, root: &str, rng: &mut Rng) {
    for context in ["orders", "orders,prod"] {
        client.create(&format!("{root}/{context}")).parents().await.unwrap();
        for path in PATHS {
            if rng.bool() {
                client
                    .set(&format!("{root}/{context}/{path}"), DATA[rng.usize(..DATA.len())])
                    .or_create()
                    .await
                    .unwrap();
            }
        }
    }
}

fn random_edit(mut edit: Edit, rng: &mut Rng) -> Edit {
    for _ in 0..rng.usize(1..4) {
        let key = PATHS[rng.usize(..PATHS.len())].replace('/', ".");
        edit = match rng.u8(..12) {
            0 => edit.remove_others(),
            1 => edit.overlay([("hosts[0]", rng.u8(..))]),
            2 => edit.set(key, ""),
            3..7 => edit.remove(key),
            _ => edit.set(key, rng.u8(..)),
        };
    }
    edit
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn rolling_back_any_series_of_edits_restores_the_exact_nodes() {
    let ensemble = ensemble(1).await;
    let client = &client(&ensemble).await;
    let check = async |seed| {
        let root = format!("/seed{seed}");
        let mut rng = Rng::with_seed(seed);
        seed_nodes(client, &root, &mut rng).await;
        let config = Config::spring(client).root(&root).application("orders").profiles(["prod"]).await.unwrap();
        let history = History::new(client, &root, "orders");
        let mut states = vec![(config.revision(), nodes(client, &root).await)];
        while states.len() <= EDITS {
            let mut edit = random_edit(config.edit(), &mut rng);
            if rng.bool() {
                edit = edit.and(random_edit(config.edit().profile("prod"), &mut rng));
            }
            match edit.apply().await {
                Ok(committed) if committed.revision > states[states.len() - 1].0 => {
                    let after = nodes(client, &root).await;
                    if after != states[states.len() - 1].1 {
                        states.push((committed.revision, after));
                    }
                }
                Ok(_)
                | Err(ConfigError::Duplicate { .. } | ConfigError::Key { .. } | ConfigError::Collision { .. }) => {}
                Err(error) => panic!("seed {seed}: {error}"),
            }
        }

        for pair in states.windows(2).rev() {
            history.undo(pair[1].0).await.unwrap().apply().await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            assert_eq!(nodes(client, &root).await, pair[0].1, "seed {seed}: undo {}", pair[1].0);
        }
        rng.shuffle(&mut states);
        for (revision, expected) in &states {
            // The seeded nodes are direct changes, but none is reverted.
            let rollback = history.restore(*revision).await.unwrap();
            rollback.apply().await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            assert_eq!(nodes(client, &root).await, *expected, "seed {seed}: restore {revision}");
        }
    };
    futures_util::future::join_all((0..SEEDS).map(check)).await;
}
