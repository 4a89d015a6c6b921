//! [`AddressQueues`]: a queue in which the addresses of the clients take turns. A crowd from one
//! address therefore delays another address by only one item in each round.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

pub struct AddressQueues<T> {
    /// No queue is empty.
    queues: BTreeMap<IpAddr, VecDeque<T>>,
    /// The addresses of `queues`, in the order of their turns.
    turns: VecDeque<IpAddr>,
}

impl<T> Default for AddressQueues<T> {
    fn default() -> Self {
        Self { queues: BTreeMap::new(), turns: VecDeque::new() }
    }
}

impl<T> AddressQueues<T> {
    pub fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    pub fn len_of(&self, address: IpAddr) -> usize {
        self.queues.get(&address).map_or(0, VecDeque::len)
    }

    pub fn push(&mut self, address: IpAddr, item: T) {
        let queue = self.queues.entry(address).or_default();
        self.turns.extend(queue.is_empty().then_some(address));
        queue.push_back(item);
    }

    pub fn pop(&mut self) -> Option<T> {
        let address = self.turns.pop_front()?;
        let queue = self.queues.get_mut(&address)?;
        let next = queue.pop_front();
        if queue.is_empty() {
            self.queues.remove(&address);
        } else {
            self.turns.push_back(address);
        }
        next
    }

    /// The longest queue. The caller must leave at least one item in it.
    pub fn longest(&mut self) -> Option<&mut VecDeque<T>> {
        self.queues.values_mut().max_by_key(|queue| queue.len())
    }

    pub fn retain(&mut self, mut keeps: impl FnMut(&T) -> bool) {
        self.queues.values_mut().for_each(|queue| queue.retain(&mut keeps));
        self.queues.retain(|_, queue| !queue.is_empty());
        self.turns.retain(|address| self.queues.contains_key(address));
    }
}
