//! The pages of `beachctl table COMMAND --help`.

use super::page::{CONDITIONS, JSON_WRITTEN, Page};

const PARTS: &str = "\
A part of the type text is taken literally. A part of the type bytes is text with \\xNN \\n \\r \\t \\\\ \\\" escapes.";

const JSON_TABLE: &str = "{\"table\",\"key\":[{\"name\",\"type\"}]}";

const NO_TABLE: &str = "the table does not exist";

pub const PAGES: &[Page] = &[
    Page {
        command: "table create",
        examples: &[
            "beachctl table create readings --key station:text,at:int",
            "beachctl table create users --key name --adopt",
        ],
        notes: &[
            "Rows are sorted by the parts of their key. Other columns are not declared: each row is one JSON object.",
        ],
        json: &[JSON_WRITTEN],
        no: "keys under NAME/ exist already",
    },
    Page {
        command: "table list",
        examples: &["beachctl table list"],
        notes: &["The command needs the right to read all keys. It stops after 10,000 tables."],
        json: &["One line per table:", JSON_TABLE],
        no: "the list is incomplete",
    },
    Page {
        command: "table describe",
        examples: &["beachctl table describe readings"],
        notes: &[],
        json: &[JSON_TABLE],
        no: NO_TABLE,
    },
    Page {
        command: "table put",
        examples: &[
            "beachctl table put readings oslo 1719878400 '{\"c\": 17.5, \"wind\": 3}'",
            "beachctl table put users ada --file ada.json --if-absent",
        ],
        notes: &[PARTS, CONDITIONS],
        json: &[JSON_WRITTEN],
        no: "the table does not exist, a condition does not hold",
    },
    Page {
        command: "table set",
        examples: &[
            "beachctl table set readings oslo 1719878400 wind=4 sky=clear",
            "beachctl table set users ada 'zip=\"10115\"' --unset phone",
        ],
        notes: &[
            "A VALUE that is valid JSON is stored as JSON. Any other VALUE is stored as text, but is refused if it begins with {, [, or a double \
             quote. If the row does not exist, it is created.",
            "If another client changes the row at the same time, the command reads the row again and retries. Changes to other columns are kept.",
            PARTS,
        ],
        json: &[JSON_WRITTEN],
        no: NO_TABLE,
    },
    Page {
        command: "table get",
        examples: &["beachctl table get readings oslo 1719878400"],
        notes: &[PARTS],
        json: &["{\"found\",\"seq\"?,\"row\"?}"],
        no: "the table or the row does not exist",
    },
    Page {
        command: "table del",
        examples: &["beachctl table del readings oslo 1719878400"],
        notes: &["The command succeeds even if the row does not exist.", PARTS],
        json: &[JSON_WRITTEN],
        no: NO_TABLE,
    },
    Page {
        command: "table scan",
        examples: &[
            "beachctl table scan readings oslo --from 1719878400 --limit 100 --columns at,c",
            "beachctl table scan readings --csv --bom",
            "beachctl table scan readings --ndjson",
        ],
        notes: &[
            "In CSV, text that begins with =, +, -, or @ gets an apostrophe in front, so that a spreadsheet does not run it as a formula. \
             table load removes this apostrophe. Quotes mark text that looks like a number, so the CSV loads back with the same types.",
            PARTS,
        ],
        json: &["One line per row: an object with the parts of the key and the columns."],
        no: "the table does not exist, some keys are not rows",
    },
    Page {
        command: "table load",
        examples: &[
            "beachctl table load readings readings.csv --dry-run",
            "beachctl table load readings rows.ndjson",
            "beachctl table load readings export.txt --columns station,at,-,c --decimal comma --null n/a",
        ],
        notes: &[
            "The whole file is checked first. If a row is invalid or ambiguous, nothing is written, and the error names the \
             flag that decides. Each row replaces any stored row with the same key.",
            "The header of a CSV file must name the parts of the table's key. Lines above it are skipped. A column becomes numbers or \
             booleans only if all its non-empty cells have that type; otherwise it is text. Needless quotes also mark text. Empty cells are omitted.",
            "Before the first write, a warning shows an example of each way in which cells are changed, or lines are \
             skipped. Use --dry-run to read the warnings first.",
            "Rows are sent in batches, as by beachctl load. After a failure, the command reports which lines are durable, and which value of \
             --resume-from continues the load.",
        ],
        json: &[
            "{\"lines\",\"batches\",\"first_seq\",\"last_seq\",\"seconds\",\"acknowledged_through\",\"resume_from\"}",
            "With --dry-run: {\"format\",\"rows\",\"columns\":[{\"name\",\"type\"}],\"sample\":[ROW]}",
        ],
        no: "the table does not exist, a row of the file is invalid",
    },
    Page {
        command: "table drop",
        examples: &["beachctl table drop readings"],
        notes: &[
            "One operation deletes all keys under NAME/. Stop the table's writers first, because a later write would leave a row behind.",
        ],
        json: &[JSON_WRITTEN],
        no: NO_TABLE,
    },
];
