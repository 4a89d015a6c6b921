//! Decides which characters are visible. It also describes the characters that editors, chat
//! programs, and spreadsheets put into settings, so that an error can suggest a replacement.

use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory};

/// The character as an error message contains it: `;`, or its code if it looks like another
/// character.
#[must_use]
pub fn show_character(found: char) -> String {
    match found {
        ' ' => "a space".to_owned(),
        _ if found.is_ascii_graphic() => format!("`{found}`"),
        _ if !is_visible(found) => format!("an invisible character (U+{:04X})", u32::from(found)),
        _ => format!("`{found}` (U+{:04X})", u32::from(found)),
    }
}

/// What to do about a character that has no place in a setting; empty when there is no advice.
#[must_use]
pub const fn advice(found: char) -> &'static str {
    match found {
        '"'
        | '\''
        | '`'
        | '\u{2018}'..='\u{201f}'
        | '\u{ab}'
        | '\u{bb}'
        | '\u{2032}'
        | '\u{2033}' => "remove the quotation marks",
        '\u{2010}'..='\u{2015}' | '\u{2212}' | '\u{ad}' | '\u{fe58}' | '\u{ff0d}' => "write `-`",
        ';' | '|' | ' ' | '\t' | '\n' | '\r' | '\u{a0}' | '\u{ff0c}' | '\u{3001}' | '\u{ff1b}' => {
            "in a list, write `,` between the elements"
        }
        ',' => "one value is expected, not a list",
        '\u{ff1a}' => "write `:`",
        '\u{ff1d}' => "write `=`",
        '$' | '{' | '}' | '<' | '>' => "replace the placeholder with its value",
        _ => "",
    }
}

/// Whether a terminal shows the character as itself. That excludes control characters, the marks
/// that change the direction of text, unassigned characters, and every blank except the space.
#[must_use]
pub fn is_visible(found: char) -> bool {
    // Unicode classifies these as letters, marks, or symbols, but they have no shape.
    let is_blank = matches!(found,
        '\u{34f}' | '\u{115f}' | '\u{1160}' | '\u{17b4}' | '\u{17b5}' | '\u{180b}'..='\u{180f}'
        | '\u{2800}' | '\u{3164}' | '\u{fe00}'..='\u{fe0f}' | '\u{ffa0}' | '\u{1d159}'
        | '\u{e0100}'..='\u{e01ef}');
    if found.is_ascii() || is_blank {
        return matches!(found, ' '..='~');
    }
    let group = found.general_category_group();
    !matches!(group, GeneralCategoryGroup::Other | GeneralCategoryGroup::Separator)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn visible_characters() {
        assert!("a \\\"ü東🏖ש\u{301}\u{94d}".chars().all(is_visible));
        let hidden = "\t\u{7f}\u{9b}\u{a0}\u{ad}\u{61c}\u{200b}\u{200d}\u{2028}\u{202e}\u{2066}\
            \u{3164}\u{e000}\u{fe0f}\u{feff}\u{e0041}\u{10ffff}";
        assert_eq!(hidden.chars().find(|found| is_visible(*found)), None);
    }

    #[test]
    fn invisible_characters_are_shown_by_their_code() {
        assert_eq!(show_character(';'), "`;`");
        assert_eq!(show_character('\u{201c}'), "`\u{201c}` (U+201C)");
        for invisible in ['\r', '\u{a0}', '\u{200b}', '\u{feff}'] {
            let shown = show_character(invisible);
            assert!(shown.contains(&format!("U+{:04X}", u32::from(invisible))), "{shown}");
            assert!(!shown.contains(invisible), "{shown}");
        }
    }
}
