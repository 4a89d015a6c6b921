//! How files become rows. Tests with a server are in `tests/black_box/beachctl/tables.rs`.

use super::format::Checked;
use super::grid::{Grid, Kinds, Style};
use super::layout::MAX_ROW_BYTES;
use super::load::check;
use super::{cells, csv};
use crate::bulk::chunks::FileRow;
use crate::bulk::input::Input;
use crate::cli::table_args::{Decimal, Load};
use beachdb_client::table::{Row, Table};
use clap::Parser;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    load: Load,
}

/// The first rows of a file, and all warnings.
fn read_with(key: &str, file: &[u8], options: &str) -> Result<(Vec<String>, String), String> {
    let table = Table::new("t", key.split(',').map(|part| part.parse().unwrap())).unwrap();
    let args = Line::parse_from(["load", "t"].into_iter().chain(options.split_whitespace())).load;
    let input = Input::copy_of(&mut &file[..], "f".into(), args.encoded.decoding(false))?;
    let checked = check(&input, &table, &args)?;
    let rows = checked.sample_rows(&table).unwrap().iter().map(ToString::to_string).collect();
    // The second reading must find the rows of the first one, in the library's form.
    let Checked { mut format, sample, summary, .. } = checked;
    let mut lines = input.lines(MAX_ROW_BYTES)?;
    let mut row = FileRow::default();
    let mut count = 0;
    while format.next_row(&mut lines, &mut row).unwrap() {
        assert_eq!(Row::parse(&row.value).unwrap().to_string().as_bytes(), row.value);
        assert!(sample.get(count).is_none_or(|s| (&s.key, &s.value) == (&row.key, &row.value)));
        count += 1;
    }
    assert_eq!(count as u64, summary.rows);
    Ok((rows, summary.warnings.lines().join("\n")))
}

/// The values of column `v` in a file with semicolons, and all warnings.
fn column(cells: &[&str], options: &str) -> Result<(String, String), String> {
    let rows = cells.iter().enumerate().map(|(n, cell)| format!("{n};{cell}\n"));
    let file = format!("k;v\n{}", rows.collect::<String>());
    let (rows, warnings) = read_with("k:int", file.as_bytes(), options)?;
    let value = |row: &String| {
        row.split_once("\"v\": ").map_or("-", |(_, v)| v.trim_end_matches('}')).to_owned()
    };
    Ok((rows.iter().map(value).collect::<Vec<_>>().join(" "), warnings))
}

const KEY: &str = "station,at:int";
const FILE: &str =
    "station,at,c,note,ok\nKöln,1,-17.5,\"a, \"\"b\"\"\nc\",true\noslo,2000,1234.25,,false\n";
const ROWS: [&str; 2] = [
    r#"{"station": "Köln", "at": 1, "c": -17.5, "note": "a, \"b\"\nc", "ok": true}"#,
    r#"{"station": "oslo", "at": 2000, "c": 1234.25, "ok": false}"#,
];

#[test]
fn csv_is_the_same_data_however_it_was_saved() {
    let german = "Wetter;;;;\r\nstation;Köln;;;\r\n;;;;\r\nStation ;AT;c;note;ok\r\n\
                  Köln;1;-17,5;\"a, \"\"b\"\"\nc\";TRUE\r\n;;;;\r\noslo;2.000;1.234,25;;FALSE\r\n";
    let utf16 = format!("\u{feff}{}", german.replace(';', "\t"));
    let files: Vec<Vec<u8>> = vec![
        FILE.into(),
        FILE.trim_end().into(),
        FILE.replace('\n', "\r\n").into(),
        FILE.replace('\n', "\r").into(),
        FILE.replace('\n', "\r\r\n").into(),
        (FILE.replace('\n', "\r") + "\n").into(),
        format!("\u{feff}{FILE}\n  \n,,,,\n").into(),
        format!("sep=,\n{FILE}").into(),
        format!("The \"daily report\n[draft]\n\n{FILE}").into(),
        FILE.replace("\noslo", "\nstation,at,c,note,ok\noslo").into(),
        FILE.replace("ok\n", "ok,\n").replace("e\n", "e,\n").into(),
        FILE.replace(",1,-17.5,", " , \"1.0\" , −17.5, ").into(),
        FILE.replace("2000,1234.25", "\"2,000\",\"1,234.25\"").into(),
        german.into(),
        german.replace('.', "\u{a0}").into(),
        german.replace(';', "|").into(),
        utf16.encode_utf16().flat_map(u16::to_le_bytes).collect(),
    ];
    for file in files {
        let rows = read_with(KEY, &file, "").map(|(rows, _)| rows);
        assert_eq!(rows, Ok(ROWS.map(String::from).into()), "{}", file.escape_ascii());
    }
}

#[test]
fn csv_without_a_header_needs_names() {
    let (_, rows) = FILE.split_once('\n').unwrap();
    assert!(read_with(KEY, rows.as_bytes(), "").unwrap_err().contains("use --columns"));
    for file in [rows, FILE] {
        assert_eq!(
            read_with(KEY, file.as_bytes(), "--columns station,at,c,note,ok").unwrap().0,
            ROWS
        );
    }
    let (skipped, _) = read_with(KEY, rows.as_bytes(), "--columns station,at,-,-,ok").unwrap();
    assert_eq!(skipped[1], r#"{"station": "oslo", "at": 2000, "ok": false}"#);
}

#[test]
fn encoding_is_never_guessed() {
    for (label, text) in [
        ("latin1", "Köln"),
        ("windows-1251", "Москва"),
        ("shift_jis", "表示"),
        ("windows-1250", "Dvořák"),
    ] {
        let encoding = encoding_rs::Encoding::for_label(label.as_bytes()).unwrap();
        let file = encoding.encode(&format!("k\n\"{text}\"\n")).0.into_owned();
        assert!(
            read_with("k", &file, "")
                .unwrap_err()
                .contains("f line 2: the text is not valid UTF-8"),
            "{label}"
        );
        let (rows, _) = read_with("k", &file, &format!("--encoding {label}")).unwrap();
        assert_eq!(rows, [format!("{{\"k\": \"{text}\"}}")]);
    }
    assert!(read_with("k", b"k\nK\xc3\xb6ln\nK\xf6ln\n", "").is_err(), "two encodings");
    let (rows, _) = read_with("k", "\u{feff}k\nö\n".as_bytes(), "--encoding latin1").unwrap();
    assert_eq!(rows, [r#"{"k": "ö"}"#], "a byte-order mark is certain");
}

#[test]
fn column_is_converted_whole_or_not_at_all() {
    for (cells, options, values) in [
        (&["1", "", "-2.50", ".5", "1.2E+3"][..], "", "1 - -2.50 0.5 1.2E+3"),
        (&["1,234", "0,5"], "", "1.234 0.5"),
        (&["1,234", "1,000.5"], "", "1234 1000.5"),
        (&["1,234"], "--decimal point", "1234"),
        (&["1,234"], "--decimal comma", "1.234"),
        (&["1,234"], "--text V", r#""1,234""#),
        (&["1,234", "x"], "", r#""1,234" "x""#),
        (&["0,5", "0.5"], "", r#""0,5" "0.5""#),
        (&["10115", "01234"], "", r#""10115" "01234""#),
        (&["1", "n/a"], "--null n/a", "1 -"),
        (&["true", "1"], "", r#""true" "1""#),
        (&["\"10115\"", "20095"], "", r#""10115" "20095""#),
        (&["\"true\"", "\"\""], "", r#""true" """#),
        (&["1", "\"\""], "", "1 -"),
    ] {
        assert_eq!(column(cells, options).unwrap().0, values, "{cells:?}");
    }
    let (_, warnings) = column(&["1", "n/a"], "").unwrap();
    assert!(warnings.contains("\"v\" is text, because line 3 has \"n/a\""), "{warnings}");
    for cell in ["1,234", "1.234"] {
        let why = column(&["7", cell], "").unwrap_err();
        assert!(
            why.starts_with(&format!("f line 3: \"{cell}\"")) && why.contains("--decimal"),
            "{why}"
        );
    }
    let first = |file: &str| read_with("k", file.as_bytes(), "").unwrap().0.remove(0);
    assert_eq!(
        first("\"k\",\"v\"\n\"a\",\"1\"\n"),
        r#"{"k": "a", "v": 1}"#,
        "every cell has quotes"
    );
    assert_eq!(first("k,v\na,1.234\n"), r#"{"k": "a", "v": 1.234}"#);
    assert_eq!(first("k;v;w\na;1.234;0,5\n"), r#"{"k": "a", "v": 1234, "w": 0.5}"#);
}

#[test]
fn identifiers_are_not_numbers() {
    let texts = [
        "007",
        "+4712345",
        "123 456",
        "192.168.100.200",
        "1E10",
        "1.2.3",
        "31.01.2024",
        "NaN",
        "1.",
        "-",
        "e",
        "12345678901234567890",
    ];
    for text in texts {
        assert_eq!(
            [Decimal::Point, Decimal::Comma].map(|d| cells::number(text, d)),
            [None, None],
            "{text}"
        );
    }
}

#[test]
fn invalid_file_is_refused_with_line_and_cause() {
    let row = r#"{"station": "a", "at": 1}"#;
    for (file, cause) in [
        ("", "f is empty"),
        (
            "station,time\na,1\n",
            "(station:text,at:int); the widest of the first rows is \"station, time\"",
        ),
        ("station,at,c,c\n", "two columns have the name \"c\""),
        ("station,at,-,-\na,1,2,3\n", "two columns have the name \"-\""),
        (&format!("station,at,c\na,1,{}\n", "\x01".repeat(1_400_000)), "line 2: the row has"),
        ("station\tat\n\"a\t1\nb\tx\n", "line 2: the quote of cell 1 is not closed"),
        ("station,at\n\"a\"b\",1\n", "line 2: cell 1 continues after its closing quote"),
        ("station;at;c\na;1.000;0.5\n", "line 2: the key's part \"at\": \"1.000\" is ambiguous"),
        ("station,at\na,1\n\"b,2\nc,3\n", "line 3: the quote of cell 1 is not closed"),
        ("station,at\n\"a\"b,1\n", "line 2: cell 1 continues after its closing quote"),
        ("station,at,c\na,1\n", "line 2: expected 3 cells, but found 2; the row begins with \"a\""),
        ("station,at,c\na,1,17,5\n", "expected 3 cells, but found 4"),
        ("station,at\na,1\nTotal,\n", "line 3: the key's part \"at\" is empty"),
        ("station,at\na,1.5\n", "line 2: the key's part \"at\": \"1.5\" is not a whole number"),
        ("station;at\na;1.000\n", "use --decimal"),
        (&format!("station,at\n{},1\n", "k".repeat(8200)), "line 2: the encoded key has"),
        (&format!("{row}\n{{\"at\": 1}}\n"), "line 2: the key's part \"station\" is missing"),
        (&format!("{row}\n{row},\n"), "line 2: expected one JSON object per line: trailing"),
        (&format!("[{row}]"), "jq -c '.[]'"),
        ("{\n  \"at\": 1\n}\n", "jq -c ."),
        (r#"{"station": null, "at": 1}"#, "must be a string or a number"),
        (
            "station,at,name,note\na,1,Doe, John,\nb,2,x,y\n",
            "line 2: expected 4 cells, but found 5",
        ),
        ("station,at\ra,1\nb,2\r", "line 2: the file has different kinds of line ends"),
        (
            &format!("station,at,c\n{}at,c,station\n", "a,1,2\n".repeat(50)),
            "line 52: the header is repeated",
        ),
        ("PK\x03\x04", "workbook"),
    ] {
        let why = read_with(KEY, file.as_bytes(), "").unwrap_err();
        assert!(why.contains(cause), "{why}");
    }
}

#[test]
fn row_that_may_be_a_repeated_header_is_refused() {
    let why = read_with("k", b"k,\"a, b\"\nx,1\n\"k\",\"a, b\"\n", "").unwrap_err();
    assert!(why.contains("line 3: this line may be a row or a repeated header"), "{why}");

    let why = read_with("a;b", b"\"a;b\",v\nx,1\n\"a;b\",v\n", "").unwrap_err();
    assert!(why.contains("line 3: this line may be a row or a repeated header"), "{why}");
}

#[test]
fn ndjson_keeps_its_values() {
    let file = format!("\u{feff}{}\r\n \r\n{}", ROWS[0], ROWS[1].replace("2000", "\"2000\""));
    assert_eq!(
        read_with(KEY, file.as_bytes(), ""),
        Ok((ROWS.map(String::from).into(), String::new()))
    );
}

#[test]
fn doubtful_layout_needs_an_option() {
    for (file, options, cause, option, row) in [
        (
            "a;17,5\n",
            "--columns k,c",
            "use --separator",
            "--separator ;",
            r#"{"k": "a", "c": 17.5}"#,
        ),
        (
            "k,v\na,1\na,3\n",
            "--columns k,c --header-line 1",
            "line 3: the row has the same key as line 2",
            "--keep-last",
            r#"{"k": "a", "c": 1}"#,
        ),
        (
            "{\"k\": \"a\"}\n{\"k\": \"a\", \"c\": 1}\n",
            "",
            "--keep-last",
            "--keep-last",
            r#"{"k": "a"}"#,
        ),
        (
            "k,c\na,1\nTotal,1\n",
            "",
            "line 3: the last row",
            "--total skip",
            r#"{"k": "a", "c": 1}"#,
        ),
        ("k,c\na,\"443,993,995\"\n", "", "--text", "--text c", r#"{"k": "a", "c": "443,993,995"}"#),
        (
            "k,c,d\na,\"110,143\",0.5\n",
            "",
            "--decimal",
            "--decimal point",
            r#"{"k": "a", "c": 110143, "d": 0.5}"#,
        ),
        (
            "k,c\na,\"443,993,995\"\nb,1.5\n",
            "",
            "--text",
            "--text c",
            r#"{"k": "a", "c": "443,993,995"}"#,
        ),
        ("k;\"c d\"\na;1.234\n", "", "--decimal", "--decimal comma", r#"{"k": "a", "c d": 1234}"#),
        ("k,c\na,\"1,2\"\n", "", "--decimal", "--decimal comma", r#"{"k": "a", "c": 1.2}"#),
        ("k\tc\na\t80,443\nb\t22,8080\n", "", "--text", "--text c", r#"{"k": "a", "c": "80,443"}"#),
        (
            "k;c;d\na;80,443;17,5\n",
            "",
            "--decimal comma, or --text",
            "--text c",
            r#"{"k": "a", "c": "80,443", "d": 17.5}"#,
        ),
        ("k;c\na;1.100.200\n", "", "--text", "--text c", r#"{"k": "a", "c": "1.100.200"}"#),
        (
            "k,c,\na,17,5\n",
            "",
            "--columns",
            "--columns k,c,- --header-line 1",
            r#"{"k": "a", "c": 17}"#,
        ),
        ("K,Kansas\n", "--columns k,-", "a header or a row", "--header-line 0", r#"{"k": "K"}"#),
        ("k§c\n\"a§\"§1\n", "", "use --separator", "--separator §", r#"{"k": "a§", "c": 1}"#),
        ("k:c\na:1\n", "", "use --separator", "--separator :", r#"{"k": "a", "c": 1}"#),
        (
            "K;Oslo\n\nk;c\na;1\n",
            "",
            "line 1 and line 3",
            "--header-line 3",
            r#"{"k": "a", "c": 1}"#,
        ),
        (
            "x,y\na,1\n",
            "",
            "use --columns",
            "--header-line 1 --columns k,c",
            r#"{"k": "a", "c": 1}"#,
        ),
    ] {
        let why = read_with("k", file.as_bytes(), options).unwrap_err();
        assert!(why.contains(cause), "{why}");
        assert_eq!(
            read_with("k", file.as_bytes(), &format!("{options} {option}")).unwrap().0[0],
            row
        );
    }
    assert_eq!(read_with("k", b"k\na\nk\n", "").unwrap().0.len(), 2, "a row that is the name");
    assert_eq!(read_with("k", b"k,7\n", "--columns k,n").unwrap().0.len(), 1);
}

#[test]
fn surprises_are_reported() {
    for (file, warning) in [
        ("Report\nk,v\na,1\n", "the lines above line 2 are skipped"),
        ("k,v\na,1\nK,V\nb,2\n", "line 3 repeats the header"),
        ("k,v\na,1\n\"k\",\"v\"\nb,2\n", "line 3 repeats the header"),
        ("k,\"a, b\"\nx,1\nk,\"a, b\"\n", "line 3 repeats the header"),
        ("k,\"a, b\"\nx,[1]\n", "its own JSON type"),
        ("k,v\na,17", "check that the file is complete"),
        ("k,v\n", "the file has no rows"),
        ("k,v\na,\"\nb,\"\n", "a quote in line 2 joins several lines to \"\\nb,\""),
        ("Sales 2024\n\nk,v\na,1\n", "are skipped, such as \"Sales 2024\""),
        ("k,v\na,1\nb,k\n", "line 3 also names the key, and is loaded as a row"),
    ] {
        let (_, warnings) = read_with("k", file.as_bytes(), "").unwrap();
        assert!(warnings.contains(warning), "{file}: {warnings}");
    }
    assert_eq!(read_with(KEY, FILE.as_bytes(), "").unwrap().1, "");
}

#[test]
fn changed_cells_are_reported_with_an_example() {
    for (key, file, warning) in [
        ("k", "k,v\na,1\nb,.5\n", r#"".5" in line 3 is stored as the number 0.5"#),
        ("k", "k,v\na,1'000\n", "stored as the number 1000"),
        ("k", "k,v\na,−1\n", "stored as the number -1"),
        ("k", "k,v\na,true\nb,False\n", r#""False" in line 3 is stored as the boolean false"#),
        ("k", "k,v\na, x\n", r#""v": " x" in line 2 is read as "x"; spaces"#),
        ("k", "k,v\na ,x\n", r#""k": "a " in line 2 is read as "a"; spaces"#),
        ("k", "k,v\na,'=1\n", r#""'=1" in line 2 is read as "=1"; to keep the apostrophe"#),
        ("k:int", "k\n1\n007\n", r#"part "k": "007" in line 3 is stored as 7; to keep"#),
        ("k:int", "k\n+47\n-0\n1.0\n1'000\n", "is stored as 47 (4 such cases)"),
        ("k:int", "{\"k\": \"007\"}\n", r#""007" in line 1 is stored as 7"#),
    ] {
        let (_, warnings) = read_with(key, file.as_bytes(), "").unwrap();
        assert!(warnings.contains(warning) && !warnings.contains('\n'), "{file}: {warnings}");
    }
    let unchanged = "k,n,id,day,t\n0,1.10,123456789012345678901,01/02/2024,\" x\"\n\
                     -10,9007199254740993,007,NULL,TRUE?\n";
    let rows = [
        r#"{"k": 0, "n": 1.10, "id": "123456789012345678901", "day": "01/02/2024", "t": " x"}"#,
        r#"{"k": -10, "n": 9007199254740993, "id": "007", "day": "NULL", "t": "TRUE?"}"#,
    ];
    let read = read_with("k:int", unchanged.as_bytes(), "");
    assert_eq!(read, Ok((rows.map(String::from).into(), String::new())));
    assert_eq!(column(&["80,443", "TRUE"], "--text v").unwrap().1, "");
    assert!(read_with("k:bytes", b"k\nC:\\temp\n", "").unwrap_err().contains("begins an escape"));
}

#[test]
fn quotes_between_tabs_need_an_option_unless_a_spreadsheet_could_have_written_them() {
    for (rows, option, values) in [
        ("1\t\"Open\n2\tLow\n3\t12\"\n", "--quotes keep", &["\"Open", "Low", "12\""][..]),
        ("1\t\"Open\n2\tLow\n", "--quotes keep", &["\"Open", "Low"]),
        ("1\t\"Heroes\"\n2\t\"Al\" Y\n", "--quotes keep", &["\"Heroes\"", "\"Al\" Y"]),
        ("1\t\"a\"\n2\t12\"\n", "--quotes keep", &["\"a\"", "12\""]),
        ("1\t\"a\n2\tb\"\n", "--quotes remove", &["a\n2\tb"]),
        ("1\t12\"\n", "", &["12\""]),
        ("1\t\"a, \"\"b\"\"\"\n", "", &["a, \"b\""]),
        ("1\t\"one\ntwo\"\n2\t\"a\tb\"\n", "", &["one\ntwo", "a\tb"]),
    ] {
        for separator in ["\t", "|"] {
            let file = format!("k\tv\n{rows}").replace('\t', separator);
            if !option.is_empty() {
                let why = read_with("k", file.as_bytes(), "").unwrap_err();
                assert!(why.contains(option), "{why}");
            }
            let (rows, _) = read_with("k", file.as_bytes(), option).unwrap();
            let value = |row: &String| Row::parse(row.as_bytes()).unwrap().get("v").unwrap();
            let found: Vec<String> = rows.iter().filter_map(value).collect();
            assert_eq!(found, Vec::from_iter(values.iter().map(|v| v.replace('\t', separator))));
        }
    }
    let quoted_header = read_with("k", b"\"k\"\t\"v\"\n1\t\"x\"\n", "").unwrap();
    assert_eq!(quoted_header, (vec![r#"{"k": "1", "v": "x"}"#.into()], String::new()));
}

#[test]
fn header_is_not_confused_with_a_row_that_names_the_key() {
    for (file, rows) in [
        ("id,state,city\n1,HI,Hilo\n2,ID,Boise\n3,IL,Peoria\n", 3),
        ("ID,name\nDE,Germany\nID,Indonesia\n", 2),
        ("id\tfields\n1\tname\n2\tname, id, email\n3\tzip, city, street\n", 3),
        ("id;tags\n1;red\n2;red,id,big\n", 2),
        ("id;tags;note\na;red,id,big,old;\n", 1),
        ("id,note\na,\"x\nid,b,c\n\"\n", 1),
        // Details above the table.
        ("id;A7\nid;name;size\na;b;c\n", 1),
        ("id;A7;\nday;Monday;\nid;name;size\na;b;c\n", 1),
        ("id;A7;\n;;\nID;name;size\na;b;c\n", 1),
    ] {
        let (found, _) = read_with("id", file.as_bytes(), "").unwrap();
        assert_eq!(found.len(), rows, "{file}: {found:?}");
    }
}

#[test]
fn header_is_not_confused_with_details_that_name_the_key() {
    for (key, file, first) in [
        ("id", "Sorted by,id,,\nID,Name,City,Zip\n1,a,b,c\n2,d,e,f\n", "1"),
        ("id", "id,A7,\nID,Name,City\n1,a,b\n", "1"),
        ("country", "Grouped by,country,\ncountry,2023,2024\nNorway,5,6\n", "Norway"),
        ("country", "Grouped by,country\n\ncountry,2023,2024\nNorway,5,6\n", "Norway"),
    ] {
        let (rows, _) = read_with(key, file.as_bytes(), "").unwrap();
        assert!(rows[0].starts_with(&format!("{{\"{key}\": \"{first}\"")), "{file}: {rows:?}");
    }
    for file in [
        "Sorted by,id\nID,Name\nx1,Ann\n",
        "Sorted by,id\n\nID,Name\nx1,Ann\n",
        "Sorted by,id\nDay,Monday\nID,Name\nx1,Ann\n",
        "Grouped by,id\nid,2024\nx1,5\n",
    ] {
        let why = read_with("id", file.as_bytes(), "").unwrap_err();
        assert!(why.contains("could be the header"), "{file}: {why}");
    }
}

#[test]
fn written_cell_is_no_formula_and_reads_back() {
    let alphabet = ["", "=", "+", "-", "@", "'", "\"", ",", " ", "\t", "\n", "é"];
    let pairs: Vec<String> =
        alphabet.iter().flat_map(|a| alphabet.map(|b| format!("{a}{b}"))).collect();
    for text in pairs.iter().flat_map(|pair| alphabet.map(|c| format!("{pair}{c}"))) {
        let cell = csv::text_cell(&text);
        let shown = cell.strip_prefix('"').unwrap_or(&cell).trim_start();
        assert!(!shown.starts_with(['=', '+', '-', '@']), "{cell}");
        let line = format!("{cell},x");
        let mut record = csv::record(',', true);
        line.split('\n').for_each(|line| record.add_line(line.as_bytes()));
        let cells = Vec::from_iter(csv::cells(&record).unwrap().iter().map(|cell| cell.text));
        assert_eq!(cells, [&text, "x"]);
    }
}

#[test]
fn written_csv_loads_back_with_the_same_types() {
    let values = [
        "5",
        "-1.50",
        "1E10",
        "12345678901234567890",
        "true",
        r#""10115""#,
        r#""true""#,
        r#""x""#,
        r#""1,5""#,
        r#""443,993""#,
        r#""""#,
        r#""a\r\nb""#,
        r#""a\r\r\nb""#,
        "\"\u{feff}a\\n\u{feff}b\"",
        r#""k""#,
        r#""[1]""#,
        r#""'[1]""#,
        r#""-5""#,
        r#""null""#,
        "[1]",
        r#"{"a":"b,c"}"#,
    ];
    for pair in values.iter().flat_map(|one| values.map(|other| [*one, other])) {
        assert_loads_back("v", [("1", pair[0]), ("b", pair[1])]);
    }
}

#[test]
fn quotes_of_other_writers_do_not_change_names() {
    let (rows, _) = read_with("k", b"\"\",k,\"v\n\",\"\",\"\"\n1,a,2\n", "").unwrap();
    assert_eq!(rows, [r#"{"k": "a", "column_1": 1, "v": 2}"#]);
    let swapped = read_with("k", b"k,\"v\"\na,1\nb,2\n\"v\",\"k\"\n3,c\n", "").unwrap_err();
    assert!(swapped.contains("repeated with different columns"), "{swapped}");
}

#[test]
fn written_csv_loads_back_with_any_names() {
    for name in ["v", "", " v ", "\u{a0}v", "a,b", "a;b", "=v", "'", " =v"] {
        let own = if name == "a,b" { "7".into() } else { format!("\"{name}\"") };
        for pair in [["5", "6"], ["5", r#""x""#], [r#"{"a":1}"#, "5"], [&own, r#""k""#]] {
            assert_loads_back(name, [("k", pair[0]), ("\u{feff}b", pair[1])]);
            assert_loads_back(name, [("K", pair[0]), ("k", pair[1])]);
        }
    }
}

/// Writes and loads rows with the key `k` and one more column.
fn assert_loads_back(name: &str, rows: [(&str, &str); 2]) {
    let table = Table::new("t", ["k".parse().unwrap()]).unwrap();
    let names = ["k".to_owned(), name.to_owned()];
    let texts = rows.map(|(k, v)| format!(r#"{{"k": "{k}", "{name}": {v}}}"#));
    let rows = texts.each_ref().map(|text| Row::parse(text.as_bytes()).unwrap());
    let (mut kinds, mut file) = (Kinds::default(), Vec::new());
    rows.iter().for_each(|row| kinds.add(&table, row));
    let grid = Grid::new(Style::Csv { is_terminal: false }, &table, &names, &kinds);
    grid.write_header(&mut file).unwrap();
    rows.iter().for_each(|row| grid.write_row(&mut file, row).unwrap());
    let loaded = read_with("k", &file, "").map(|(rows, _)| rows);
    assert_eq!(loaded, Ok(texts.into()), "{}", file.escape_ascii());
}
