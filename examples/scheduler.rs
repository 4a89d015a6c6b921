//! A scheduler with one leader and a mirrored config. Start `beachd`, and then several copies:
//!
//! ```sh
//! cargo run --example scheduler anna
//! cargo run --example scheduler bob
//! beachctl put scheduler/jobs/sweep 'sweep the beach'
//! ```
//!
//! Each second, the leader starts every job under `scheduler/jobs/`. If it ends, another copy takes
//! over. The copies find the cluster through the variables of `beachctl`.

use beachdb_client::{ClientOptions, aio::Client};
use std::error::Error;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let name = std::env::args().nth(1).ok_or("usage: scheduler NAME")?;
    let client = Client::with_options(ClientOptions::from_env()?)?;
    let jobs = client.mirror("scheduler/jobs/").await?;
    loop {
        match client.campaign("scheduler/leader", &name, 5 * SECOND).await {
            Ok(leader) => {
                let lease = leader.lock().lease();
                while tokio::time::timeout(SECOND, lease.wait_lost()).await.is_err() {
                    // A worker can refuse a former leader by its lower fencing number.
                    for (_, job) in jobs.view().iter().filter(|_| jobs.age() < 5 * SECOND) {
                        println!("{name} starts {job:?} with fence {}", leader.lock().fence());
                    }
                }
            }
            Err(error) => {
                eprintln!("{name} cannot campaign: {error}");
                tokio::time::sleep(SECOND).await;
            }
        }
    }
}
