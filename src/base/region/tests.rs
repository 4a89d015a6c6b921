use super::*;
use crate::batch::{BatchRef, WriteBatch};
use crate::conditions::Expect;
use crate::txn::{Txn, TxnOp};
use crate::{ClusterUid, Membership, NodeId, ReplicaId};

fn region(id: u64, start: &str, end: &str, epoch: u64) -> Region {
    let range = KeyRange::new(start.as_bytes(), end.as_bytes());
    Region { id: RegionId(id), range, epoch, ..Region::default() }
}

fn at(region: Region, members_at: u64, addresses: &[&str]) -> Region {
    let addresses = addresses.iter().map(|address| (*address).to_owned()).collect();
    Region { members_at: LogIndex(members_at), addresses, ..region }
}

/// Every record that three splits have ever had. In the end the regions start at "", "g", "m", and
/// "t".
fn records() -> Vec<Region> {
    let all = [(1, "", "", 0), (1, "", "m", 1), (2, "m", "", 1), (2, "m", "t", 2), (3, "t", "", 2)];
    let all = all.into_iter().chain([(1, "", "g", 2), (4, "g", "m", 2)]);
    all.map(|(id, start, end, epoch)| region(id, start, end, epoch)).collect()
}

#[test]
fn map_finds_the_owner_whatever_the_order_of_the_records() {
    let mut records = records();
    for turn in 0..2 * records.len() {
        records.rotate_left(1);
        if turn == records.len() {
            records.reverse();
        }
        let map: RegionMap = records.iter().collect();
        let owners = ["", "f", "g", "l", "m", "t", "z"].map(|key| map.owner(key.as_bytes()));
        assert_eq!(owners.map(|owner| owner.unwrap().id.0), [1, 1, 4, 4, 2, 3, 3]);
        let owners = ["a", "g", "h", "m", "t", "u", ""].map(|end| map.owner_before(end.as_bytes()));
        assert_eq!(owners.map(|owner| owner.unwrap().id.0), [1, 1, 4, 4, 2, 3, 3]);
    }
}

#[test]
fn map_with_old_records_names_the_nearest_known_ancestor() {
    let map: RegionMap = [Region::whole(), region(2, "m", "t", 2)].iter().collect();
    assert_eq!(map.owner(b"n").unwrap().id.0, 2);
    assert_eq!(map.owner(b"z").unwrap().id.0, 2, "region 1 lost this key before region 2 did");
    let map: RegionMap = [region(2, "m", "", 1)].iter().collect();
    assert_eq!(map.owner(b"a"), None);
}

#[test]
fn map_keeps_the_newer_addresses_apart_from_the_range() {
    let mut map: RegionMap = [at(region(2, "m", "", 1), 9, &["new:1"])].iter().collect();
    map.learn(&at(region(2, "m", "t", 2), 5, &["old:1"]));
    map.learn(&at(region(2, "m", "", 1), 12, &[]));
    assert_eq!(map.get(RegionId(2)), Some(&at(region(2, "m", "t", 2), 9, &["new:1"])));
}

#[test]
fn range_refuses_batches_and_transactions_with_other_keys() {
    let range = KeyRange::new(b"g", b"m");
    let check = |fill: &dyn Fn(&mut WriteBatch)| {
        let mut batch = WriteBatch::new();
        fill(&mut batch);
        range.check_batch(&BatchRef::parse(batch.as_bytes()).unwrap())
    };
    assert_eq!(check(&|batch| batch.put(b"g", b"").unwrap()), Ok(()));
    assert_eq!(check(&|batch| batch.delete(b"m").unwrap()), Err(Misplaced::Elsewhere("m".into())));
    assert_eq!(check(&|batch| batch.delete_range(b"g", b"m").unwrap()), Ok(()));
    assert_eq!(check(&|batch| batch.delete_range(b"g", b"").unwrap()), Err(Misplaced::Across));
    let conditional = |batch: &mut WriteBatch| {
        batch.put(b"a", b"").unwrap();
        batch.require(b"h", Expect::Absent).unwrap();
    };
    assert_eq!(check(&conditional), Err(Misplaced::Across));
    let nested = Txn { else_ops: vec![TxnOp::read("h", Some("n".into()), 0)], ..Txn::default() };
    let txn = Txn { then_ops: vec![TxnOp::put("h", ""), TxnOp::Txn(nested)], ..Txn::default() };
    assert_eq!(check(&|batch| *batch = WriteBatch::txn(&txn).unwrap()), Err(Misplaced::Across));
    assert_eq!(check(&|batch| *batch = WriteBatch::register()), Ok(()));
}

#[test]
fn changes_round_trip_and_no_prefix_is_a_change() {
    let birth = Birth {
        parent: at(region(1, "", "m", 1), 3, &["a:7400", "b:7400"]),
        child: at(region(2, "m", "", 1), 0, &["a:7500", "b:7500"]),
        first_leader: NodeId(2),
        first_uid: ClusterUid(u64::MAX),
    };
    let members = Membership::of_voters([ReplicaId { node: NodeId(1), incarnation: 7 }]);
    for change in [
        KeysChange::Reserve(RegionId(4)),
        KeysChange::Split(Box::new(Split { birth: birth.clone(), uid: ClusterUid(9), members })),
        KeysChange::Locate(birth.child.clone()),
        KeysChange::Begin(Box::new(birth)),
        KeysChange::Shrink("m".into()),
    ] {
        let batch = WriteBatch::keys(&change);
        assert_eq!(BatchRef::parse(batch.as_bytes()).unwrap().keys(), Some(change.clone()));
        let mut bytes = Vec::new();
        change.encode(&mut bytes);
        assert!((0..bytes.len()).all(|len| KeysChange::decode(&bytes[..len]).is_err()), "{change}");
    }
}

#[test]
fn names_and_ports_follow_from_the_numbers() {
    let first = RegionId::FIRST;
    let third = RegionId(3);
    assert_eq!((first.name("shore"), third.name("shore")), ("shore".into(), "shore.3".into()));
    assert_eq!((third.first_name("shore.3"), first.first_name("v.1")), ("shore", "v.1"));
    assert_eq!(first.address_of(third, "[::1]:7400").as_deref(), Some("[::1]:7600"));
    assert_eq!(third.address_of(first, "db:7600").as_deref(), Some("db:7400"));
    assert_eq!((first.address_of(third, "db:65400"), first.address_of(third, "")), (None, None));
}
