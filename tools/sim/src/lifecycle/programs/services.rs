//! The tasks of a program that use a mirror and the retry closure, and their rules (K10, K11).

use super::Program;
use super::rules::Outcome;
use crate::hooks::Verdict;
use crate::lifecycle::{LifecycleRules, broken};
use beachdb_base::SequenceNumber;
use beachdb_base::batch::prefix_end;
use beachdb_client::{ClientError, Effect, View, WriteBatch};
use beachdb_env::sim::SimRandom;
use std::cell::Cell;
use std::time::Duration;

pub const MIRRORED: &str = "program: mirror has changed";
pub const REPEATED: &str = "program: closure was repeated";

const CONFIG: &str = "programs/config/";
const COUNTERS: &str = "programs/counter/";
/// A new counter begins after this time, so that closures also race for absent keys.
const COUNTER_NS: u64 = 1_500_000_000;

impl Program {
    /// Changes a config in batches, and checks each view of its mirror.
    pub(super) async fn mirror(self, mut random: SimRandom) -> Verdict {
        let mut mirror = loop {
            match self.client.mirror(CONFIG).await {
                Ok(mirror) => break mirror,
                Err(_) => self.think(&mut random, 1_000).await,
            }
        };
        loop {
            self.executor.rules(|rules| check_view(rules, &mirror.view()))?;
            let batch = config_change(&mut random);
            self.call(&mut random, self.timeout, self.client.write(batch)).await?;
            while let Some(Ok(view)) = self.at_most(random.below(1_500), mirror.changed()).await {
                self.executor.rules(|rules| {
                    rules.programs.marks.add(MIRRORED, 1);
                    check_view(rules, &view)
                })?;
            }
        }
    }

    /// Lets two closures increment one counter at the same time.
    pub(super) async fn count(self, mut random: SimRandom) -> Verdict {
        loop {
            let counter = format!("{COUNTERS}{}", self.runtime.now().0 / COUNTER_NS);
            for _ in 0..2 {
                self.spawn(self.clone().increment(counter.clone(), random.fork()));
            }
            self.think(&mut random, 3_000).await;
        }
    }

    /// Each increment also creates a key below the counter.
    async fn increment(self, counter: String, mut random: SimRandom) -> Verdict {
        let prefix = format!("{counter}/");
        let (number, key) = self.executor.rules(|it| it.programs.begin_write(self.number, &prefix));
        let (scans, attempts) = (random.chance(1, 3), Cell::new(0));
        let run = self.client.run(async |mut tx| {
            attempts.update(|count| count + 1);
            let count = match scans {
                true => tx.scan_prefix(&prefix).await?.len(),
                false => tx.get(&counter).await?.map_or(0, |tally| tally.len()),
            };
            tx.put(&counter, vec![b'|'; count + 1]);
            tx.put(&key, "");
            Ok(())
        });

        // The last attempt may begin just before the timeout, and has a read and a commit.
        let outcome =
            match self.call(&mut random, 4 * self.timeout + Duration::from_secs(1), run).await? {
                Some(Err(error)) if is_of_a_read(&error) => Outcome::NotApplied,
                result => Outcome::of(result, false, Duration::ZERO)?,
            };
        self.executor.rules(|rules| {
            rules.programs.end_write(number, outcome);
            rules.programs.marks.add(REPEATED, (attempts.get() > 1).into());
        });
        Ok(())
    }
}

fn is_of_a_read(error: &ClientError) -> bool {
    error.effect() == Effect::None
}

fn config_change(random: &mut SimRandom) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for _ in 0..=random.below(4) {
        let key = format!("{CONFIG}{}", random.below(6)).into_bytes();
        let added = match random.below(8) {
            0 => batch.delete(&key),
            1 => batch.delete_range(&key, format!("{CONFIG}9").as_bytes()),
            _ => batch.put(&key, &random.below(1_000).to_be_bytes()),
        };
        added.expect("the batch is small");
    }
    batch
}

/// Some cluster must have had exactly these keys at the view's revision, between two batches.
fn check_view(rules: &LifecycleRules, view: &View) -> Verdict {
    let (start, end) = (CONFIG.as_bytes(), prefix_end(CONFIG.as_bytes()));
    let is_equal = rules.clusters.iter().any(|(_, cluster)| {
        let history = cluster.history();
        let model = &history.borrow().model;
        let keys = model.keys().range(start, end.as_deref(), model.whole_before(view.revision()));
        let is_equal = keys.map(|(key, _, value)| (key, &value.bytes)).eq(view.iter());
        model.known(view.revision(), "a mirror").is_ok_and(|is_known| is_equal || !is_known)
    });
    if is_equal { Ok(()) } else { broken("mirrors-equal-their-prefix", format!("{view:?}")) }
}

/// In every cluster, each counter must equal the number of its increments.
pub fn check_counters(rules: &LifecycleRules) -> Verdict {
    for (uid, cluster) in rules.clusters.iter() {
        let history = cluster.history();
        let model = &history.borrow().model;
        let below = |prefix: &[u8]| {
            let end = prefix_end(prefix);
            Vec::from_iter(model.keys().range(prefix, end.as_deref(), SequenceNumber::MAX))
        };
        for (key, _, tally) in below(COUNTERS.as_bytes()) {
            let increments = below(&[key, &b"/"[..]].concat()).len();
            if increments != tally.bytes.len() {
                let what = format!("in {uid}, {key:?} is {tally:?} after {increments} increments");
                return broken("closures-lose-no-update", what);
            }
        }
    }
    Ok(())
}
