//! The one shape of the log's lines: `area: what happened key=value key="a value of several
//! words"`.

/// Why a line, without time and module, has another shape.
pub fn check(line: &str) -> Result<(), String> {
    let (area, mut rest) = line.split_once(": ").ok_or("it does not begin with `area: `")?;
    if area.is_empty() || !area.bytes().all(|b| b.is_ascii_lowercase()) {
        return Err(format!("`{area}` is no area, expected one word in small letters"));
    }
    while !rest.is_empty() {
        let (word, behind) = rest.split_once(' ').unwrap_or((rest, ""));
        if word.contains('=') {
            break;
        }
        rest = behind;
    }
    while !rest.is_empty() {
        let (key, value) = rest.split_once('=').unwrap_or((rest, ""));
        let is_of_key = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"_-".contains(&b);
        if key.is_empty() || !key.bytes().all(is_of_key) {
            return Err(format!("`{rest}` is no key=value, and there was one before it"));
        }
        let end = match value.strip_prefix('"') {
            Some(text) => 1 + end_of_quoted(text).ok_or_else(|| format!("{key} has no end"))?,
            None => value.find(' ').unwrap_or(value.len()),
        };
        rest = match value[end..].strip_prefix(' ') {
            Some(next) => next,
            None if end == value.len() => "",
            None => return Err(format!("{key} goes on behind its quotes")),
        };
    }
    Ok(())
}

/// Where a text in quotes is over, the quotes included.
fn end_of_quoted(text: &str) -> Option<usize> {
    let mut escaped = false;
    let end = text.bytes().position(|b| {
        let ends = b == b'"' && !escaped;
        escaped = b == b'\\' && !escaped;
        ends
    });
    end.map(|at| at + 1)
}
