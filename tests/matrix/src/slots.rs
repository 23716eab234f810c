//! Moves hash slots between the masters of a Redis Cluster.

use std::collections::BTreeSet;
use std::ops::Range;

use harness::Server;
use harness::cluster::{RedisCluster, SLOTS};

use crate::clients::wait_for;

/// The slots that `member` believes the master with this id to have, in ascending order.
async fn slots_of(member: &Server, id: &str) -> Vec<u16> {
    let nodes: String = member.type_in("CLUSTER NODES").await;
    let line = nodes.lines().find(|line| line.starts_with(id)).unwrap_or_default();
    let ranges = line.split(' ').skip(8).filter(|range| !range.starts_with('['));
    let number = |text: &str| text.parse::<u16>().expect("a slot");
    let bounds = ranges.map(|range| range.split_once('-').unwrap_or((range, range)));
    bounds.flat_map(|(first, last)| number(first)..=number(last)).collect()
}

/// Waits until all members know the new master of a slot.
pub(crate) async fn agreement(cluster: &RedisCluster, slot: u16, master: &Server) {
    let id: String = master.type_in("CLUSTER MYID").await;
    for member in cluster.members() {
        wait_for("new master of a slot", async || slots_of(member, &id).await.contains(&slot)).await;
    }
}

async fn knows(server: &Server, command: &str) -> bool {
    server.type_in::<Vec<redis::Value>>(&format!("COMMAND INFO {command}")).await != [redis::Value::Nil]
}

/// True from Redis 8.4 and Valkey 9.
pub(crate) async fn has_atomic_migration(server: &Server) -> bool {
    knows(server, "cluster|migration").await || knows(server, "cluster|migrateslots").await
}

/// Starts an atomic migration, which the servers complete by themselves.
pub(crate) async fn move_atomically(tag: &str, from: &Server, to: &Server) {
    let (slot, id): (_, String) = (from.slot_of(tag).await, to.type_in("CLUSTER MYID").await);
    match knows(to, "cluster|migration").await {
        true => to.type_in::<()>(&format!("CLUSTER MIGRATION IMPORT {slot} {slot}")).await,
        false => from.type_in(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {id}")).await,
    }
}

/// Divides the slots evenly between these masters. As with `redis-cli --cluster rebalance`, each master gives its lowest slots away.
pub(crate) async fn rebalance(cluster: &RedisCluster, masters: Range<usize>) {
    let share = |master| if masters.contains(&master) { SLOTS.div_ceil(masters.len()) } else { 0 };
    let mut owned = Vec::new();
    for master in &cluster.masters {
        owned.push(slots_of(master, &master.type_in::<String>("CLUSTER MYID").await).await);
    }
    for to in masters.clone() {
        for from in 0..owned.len() {
            let surplus = owned[from].len().saturating_sub(share(from));
            let count = surplus.min(share(to).saturating_sub(owned[to].len()));
            if count > 0 {
                let slots: Vec<u16> = owned[from].drain(..count).collect();
                move_slots(cluster, &slots, &cluster.masters[from], &cluster.masters[to]).await;
                owned[to].extend(slots);
            }
        }
    }
}

/// Migrates the slots that have keys. The empty ones move in one step, because thousands of migrations take minutes of CPU time.
async fn move_slots(cluster: &RedisCluster, slots: &[u16], from: &Server, to: &Server) {
    let keys = from.all_keys().await;
    let tags: BTreeSet<_> = keys.iter().filter_map(|key| key.strip_prefix('{')?.split('}').next()).collect();
    let mut empty = slots.to_vec();
    for tag in tags {
        let slot = from.slot_of(tag).await;
        if slots.contains(&slot) {
            cluster.move_slot(tag, from, to).await;
            empty.retain(|other| *other != slot);
        }
    }
    let mut claim = redis::pipe();
    claim.atomic().cmd("CLUSTER").arg("DELSLOTS").arg(&empty).cmd("CLUSTER").arg("ADDSLOTS").arg(&empty);
    let client = redis::Client::open(format!("redis://{}", to.address())).expect("an address");
    let config = redis::AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
    let mut connection =
        client.get_multiplexed_async_connection_with_config(&config).await.expect("a master");
    claim.cmd("CLUSTER").arg("BUMPEPOCH").exec_async(&mut connection).await.expect("a master");
    agreement(cluster, empty[0], to).await;
}
