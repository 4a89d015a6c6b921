//! `beachd restore --at REVISION`.

use super::{HOUR, add_user, client, ctl_as, entries, keys_of, path_in, restore};
use beachdb::client::Client;
use beachdb_base::txn::{Entry, OpResult, Txn, TxnOp};
use beachdb_base::{LeaseId, SequenceNumber};
use testkit::{Archiver, Beachd, Daemon, refused, wait_until};

/// The keys below `app/`, with their versions and leases.
fn versions(client: &mut Client) -> Vec<Entry> {
    let read = TxnOp::Read {
        start: b"app/".to_vec(),
        end: Some(b"app0".to_vec()),
        limit: 0,
        keys_only: false,
        count: false,
        snapshot: SequenceNumber::ZERO,
    };
    let result = client.commit(&Txn { then_ops: vec![read], ..Txn::default() }).unwrap();
    let [OpResult::Read { entries, .. }] = &result.ops[..] else { panic!("{result:?}") };
    entries.clone()
}

/// A node after a mistake, and its state before that.
struct Mistake {
    source: Beachd,
    /// The last revision before the mistake.
    at: SequenceNumber,
    before: Vec<Entry>,
    living: LeaseId,
    ended: LeaseId,
    /// The login of a user who was added after the mistake.
    late_user: [String; 2],
    last: SequenceNumber,
}

impl Mistake {
    fn make() -> Self {
        Self::make_at(Beachd::start())
    }

    fn make_at(source: Beachd) -> Self {
        let mut old = client(&source.listen);
        let [living, ended] = [(); 2].map(|()| old.grant_lease(HOUR).unwrap().id);
        for value in [b"1", b"2", b"3"] {
            old.txn().put(b"app/config", value).commit().unwrap();
        }
        old.put(b"app/plain", b"1").unwrap();
        old.put(b"app/gone", b"1").unwrap();
        old.delete(b"app/gone").unwrap();
        old.put_with_lease(b"app/living", b"1", living).unwrap();
        old.put_with_lease(b"app/ended", b"1", ended).unwrap();
        let at = old.put(b"other", b"before").unwrap().last_seq;
        let before = versions(&mut old);
        assert_eq!((before.len(), before[0].version), (4, 3));

        old.revoke_lease(ended).unwrap();
        source.ctl(&["del", "--prefix", "app/"]).ok();
        old.put_with_lease(b"other", b"after", living).unwrap();
        let late_user = add_user(&source, "late", &["--admin"]);
        let last = old.put(b"new", b"1").unwrap().last_seq;
        Self { source, at, before, living, ended, late_user, last }
    }

    /// Restores `from` to the revision before the mistake, and checks the result.
    fn undo(&self, from: &str) -> Daemon {
        let args = ["--at", &self.at.to_string(), "--cluster-id", "lake"];
        let restored = restore(self.source.scratch(), from, &args);
        let mut new = client(&restored.listen);
        assert_eq!(versions(&mut new), self.before);
        assert_eq!(new.get_lease(self.ended).unwrap().unwrap().ttl_ms, 10_000);
        assert_eq!(new.get(b"other").unwrap().unwrap().value, "before");
        assert_eq!(new.get(b"new").unwrap(), None);
        let users = ctl_as(&restored.listen, &self.late_user, &["user", "list"]).ok();
        assert!(users.contains("late"), "{users}");

        assert!(new.txn().put(b"app/config", b"4").commit().unwrap().seq > self.last);
        assert_eq!(versions(&mut new)[0].version, 4);
        assert_eq!(keys_of(&mut new, self.living), [b"app/living"]);
        new.revoke_lease(self.living).unwrap();
        assert_eq!(new.get(b"app/living").unwrap(), None);
        assert!(new.get(b"other").unwrap().is_some(), "it got its lease after the revision");
        restored
    }
}

#[test]
#[ignore = "long"]
fn backup_is_rewound() {
    let mistake = Mistake::make();
    let file = path_in(mistake.source.scratch(), "monday");
    mistake.source.ctl(&["backup", &file]).ok();
    let restored = mistake.undo(&file);
    let mut new = client(&restored.listen);
    wait_until("the expiry of the ended lease", || new.get(b"app/ended").unwrap().is_none());
    assert_eq!(new.list_leases().unwrap(), []);

    let expected = entries(&mut new);
    restored.kill();
    let again =
        Daemon::start(&mistake.source.scratch().join("restored"), &["--cluster-id", "lake"]);
    assert_eq!(entries(&mut client(&again.listen)), expected);
}

#[test]
#[ignore = "long"]
fn checkpoint_is_rewound() {
    let mistake = Mistake::make();
    let dir = path_in(mistake.source.scratch(), "monday");
    mistake.source.ctl(&["checkpoint", &dir]).ok();
    mistake.undo(&dir).assert_well();
}

/// Guarantee: B18
#[test]
fn archive_is_rewound() {
    let source = Beachd::start();
    let archiver = Archiver::start(&[&source.listen], &source.scratch().join("archive"), &[]);
    let mistake = Mistake::make_at(source);
    mistake.undo(&archiver.stop()).assert_well();
}

#[test]
fn revision_must_be_in_history() {
    let source = Beachd::start();
    let mut old = client(&source.listen);
    let seqs = [b"1", b"2", b"3", b"4"].map(|value| old.put(b"tide", value).unwrap().last_seq);
    old.trim_history(seqs[1]).unwrap();
    let file = path_in(source.scratch(), "monday");
    source.ctl(&["backup", &file]).ok();

    let never = source.scratch().join("never");
    for at in [0, seqs[0].0, seqs[3].0 + 1] {
        let (code, stderr) =
            refused(&never, &["restore", "--from", &file, "--at", &at.to_string()]);
        let range = format!("the revisions {} to {}", seqs[1], seqs[3]);
        assert!(code == Some(1) && stderr.contains(&range), "{code:?}: {stderr}");
        assert!(!never.exists());
    }
    for (at, value) in [(seqs[1], "2"), (seqs[3], "4")] {
        let dir = tempfile::tempdir().unwrap();
        let restored = restore(dir.path(), &file, &["--at", &at.to_string()]);
        assert_eq!(client(&restored.listen).get(b"tide").unwrap().unwrap().value, value);
    }
}
