//! The pages of `region --help`.

use super::page::Page;

pub(crate) const PAGES: &[Page] = &[
    Page {
        command: "region list",
        examples: &["beachctl region list"],
        notes: &[
            "A region has the keys from FROM up to but excluding TO. SIZE is that of the leader's tables and memtables. The command \
             counts the writes for one second.",
            "A scan reads one region after the other. Each region's part is a consistent snapshot, but the whole scan is not.",
        ],
        json: &[
            "One line per region:",
            r#"{"region","start","end","epoch","addresses","leader","members","missing","bytes","writes_per_s"}"#,
        ],
        no: "a region has no leader, or a member lacks its replica",
    },
    Page {
        command: "region split",
        examples: &[
            "beachctl region split m --dry-run",
            "beachctl region split m --yes",
            "beachctl region split --table readings oslo --leader 2 --yes",
        ],
        notes: &[
            "Regions help only if the event loop of one leader is the bottleneck, and the nodes have idle cores.",
            "A split cannot be undone. The keys that move lose their history, and etcdctl snapshot save no longer works.",
            "The ports of region N are those of region 1 plus 100 * (N - 1). All members must be connected voters.",
            "Batches, range deletes, transactions, watches, and mget must each stay within one region afterwards. The split is refused if a \
             transaction or the etcd API has written one of the keys that would move.",
        ],
        json: &[r#"{"parent","child","kept_bytes","moved_bytes","leader"}"#],
        no: "the split was refused",
    },
    Page {
        command: "region add",
        examples: &["beachctl region add 2 --to 4"],
        notes: &[
            "Use it to grow a region after a restore or a recovery. If the command is interrupted, run it again.",
        ],
        json: &[r#"{"region","to"}"#],
        no: "the node was refused",
    },
    Page {
        command: "region move",
        examples: &[
            "beachctl region move 2 --from 3 --to 4",
            "beachctl region move 2 --from 3 --to 5 --peer 10.0.0.5:7501",
        ],
        notes: &[
            "The new replica becomes a voter before the old one is removed and deleted. If the command is interrupted, run it again.",
            "Start a node that has no region yet with --join and --cluster-id NAME.REGION, and pass its peer port with --peer.",
        ],
        json: &[r#"{"region","from","to"}"#],
        no: "the move was refused",
    },
    Page {
        command: "region balance",
        examples: &["beachctl region balance", "beachctl region balance --yes"],
        notes: &[
            "The command counts the writes for one second. It transfers leaders, and moves no data.",
        ],
        json: &["One line per transfer:", r#"{"region","from","to","done"}"#],
        no: "a transfer was refused",
    },
    Page {
        command: "region repair",
        examples: &["beachctl region repair"],
        notes: &[
            "A member lacks a replica if its disk was replaced, or if it was down during a split and then received a snapshot.",
        ],
        json: &[r#"{"replicas","regions"}"#],
        no: "a step was refused",
    },
];
