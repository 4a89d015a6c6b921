// The types of a frame, as `../frame.rs` writes it. This module has no code, and is not served.

/**
 * @typedef {object} Frame
 * @property {number} at_ms Since 1970, or since the start of a simulated run.
 * @property {number | null} via The node that has composed the frame; null in a replay.
 * @property {string} cluster
 * @property {string} [cluster_uid]
 * @property {NodeState[]} nodes
 * @property {Finding[]} findings
 * @property {string} [archive]
 * @property {ClusterEvent[]} events
 * @property {Messages[]} messages
 * @property {{id: number, leader: string, voters: string[], is_own: boolean}[]} regions
 * @property {string | null} caption
 * @property {Conflict} [conflict] The live page adds it.
 */

/**
 * @typedef {object} Conflict Entries of one node that differ from those of the leader.
 * @property {number} node
 * @property {number} term
 * @property {number} first
 * @property {number} last
 * @property {number} [replacedAtMs]
 */

/**
 * @typedef {object} NodeState A node that is not up may have the figures that were last seen.
 * @property {number} node
 * @property {string} state "up", "paused", "down", or "no reply".
 * @property {string} [lifecycle] The state in STATUS, such as "serving" or "removed".
 * @property {string} [address]
 * @property {Raft} [raft]
 * @property {number | null} [disk_free_bytes]
 * @property {{to: number, state: string, round_trip_us?: number | null}[]} [links]
 * @property {Engine | null} [engine]
 * @property {Requests} [requests]
 * @property {{opcode: string, ended_ms_ago: number, waited_for: string, more: number}[]} [slow]
 * @property {number} [watches]
 * @property {number} [leases]
 * @property {boolean} [is_isolated] Only in the demo.
 * @property {import("./records.js").LogRecord[]} [records] Only in the lesson about a torn log.
 * @property {import("./storage.js").Picture} [storage] Only in the lessons about the engine.
 */

/**
 * @typedef {object} Raft
 * @property {string} role
 * @property {string | null} member "voter" or "learner".
 * @property {number} term
 * @property {number | null} [leader] The node that it follows.
 * @property {number} commit
 * @property {number} applied
 * @property {number} first
 * @property {number} last
 * @property {[number, number][]} terms The first index and the term of each run of entries.
 * @property {boolean} gets_snapshot
 */

/**
 * @typedef {object} Engine
 * @property {number} memtable_bytes Of its keys and values.
 * @property {number} memtable_limit
 * @property {[number, number]} frozen Their number, and the bytes of their keys and values.
 * @property {[number, number][]} levels The number and the bytes of the sstables of each level.
 * @property {[string, number][]} [space] The estimated bytes of each kind of data.
 * @property {string} flush_state
 * @property {number} flushes
 * @property {{level: number, output: number, input_bytes: number, merged_bytes: number} | null}
 *   compaction
 * @property {number} compactions
 * @property {Merge | null} [last_merge]
 * @property {(number | null)[]} amplification Of writes, reads, and space.
 * @property {{bytes: number, capacity: number, hits: number, misses: number}} cache
 */

/**
 * @typedef {object} Merge
 * @property {number} level
 * @property {number} output The level of its outputs.
 * @property {number} inputs
 * @property {number} outputs
 * @property {number} read_bytes
 * @property {number} written_bytes
 * @property {number} versions_dropped
 * @property {number} tombstones_dropped
 */

/**
 * @typedef {object} Requests
 * @property {number} interval_ms
 * @property {number} end_ms The end of the last complete interval, on the node's clock.
 * @property {number[][]} samples Each one has its end, reads, writes, errors, p50, and p99 in µs.
 * @property {[string, number][]} stages_ns
 * @property {number} watch_lag
 */

/** @typedef {{level: string, what: string, seen: string, todo: string}} Finding */
/** @typedef {{at_ms: number, text: string, id?: string}} ClusterEvent */
/** @typedef {{from: number, to: number, kind: string, lost: boolean}} Messages */

export {};
