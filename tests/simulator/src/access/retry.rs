use std::hash::{Hash, Hasher};

impl Retry {
    pub fn hash_by_node<H: Hasher>(&self, all: &mut H, each: &mut [H]) {
        let Retry {
            deadline,
            failures,
            splits,
            hurried: _,
            wait_lists,
            last_failure,
            round_trip: _,
            yield_time: _,
            polls_from: _,
        } = self;
        (deadline, failures, splits).hash(all);
        let WaitLists { since, is_listed, requeue_at, notified_by, notification_failed, queue } = wait_lists;
        (since, is_listed, requeue_at, notification_failed).hash(all);
        assert!(queue.is_none(), "tickets come from the first node, so the nodes are not interchangeable");
        notified_by.iter().for_each(|node| "notified".hash(&mut each[*node]));
        last_failure.is_some().hash(all);
        if let Some(Failure { reason, votes }) = last_failure.as_deref() {
            reason.hash(all);
            votes.hash_by_node(all, each);
        }
    }
}
