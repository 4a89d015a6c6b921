//! The files of the page, which are compiled into the program.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::digest;

/// The content type of the page.
pub const HTML: &str = "text/html; charset=utf-8";
/// The content security policy of the live page.
pub const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
/// The live page.
pub const INDEX: &str = include_str!("web/index.html");

const STYLE: &str = include_str!("web/style.css");
const STYLE_LINK: &str = r#"<link rel="stylesheet" href="page/style.css">"#;
const SCRIPT_LINK: &str = r#"<script type="module" src="page/live.js"></script>"#;

macro_rules! modules {
    ($($name:literal)*) => { &[$(($name, include_str!(concat!("web/", $name)))),*] };
}

/// The modules that draw a frame. Each one imports only earlier ones.
const DRAWING: &[(&str, &str)] = modules!(
    "labels.js" "dom.js" "findings.js" "cluster.js" "log.js" "requests.js" "lsm.js" "records.js"
    "storage.js" "draw.js"
);
const LIVE: &[(&str, &str)] = modules!("conflict.js" "write.js" "demo.js" "stream.js" "live.js");
const REPLAY: &str = include_str!("web/replay.js");

/// The content type and the text of the style sheet or the module with this path.
#[must_use]
pub fn file(path: &str) -> Option<(&'static str, &'static str)> {
    match path.strip_prefix("/page/")? {
        "style.css" => Some(("text/css; charset=utf-8", STYLE)),
        name => {
            let (_, text) = DRAWING.iter().chain(LIVE).find(|(known, _)| *known == name)?;
            Some(("text/javascript; charset=utf-8", text))
        }
    }
}

/// The page as one file that replays `json`. The modules are joined, because a browser does not
/// load modules from the disk.
pub(crate) fn replay(json: &str) -> String {
    let modules = DRAWING.iter().map(|(_, text)| *text).chain([REPLAY]);
    let lines = modules.flat_map(str::lines).filter(|line| !line.starts_with("import "));
    let script = lines.collect::<Vec<_>>().join("\n");
    let hash = |text: &str| STANDARD.encode(digest::digest(&digest::SHA256, text.as_bytes()));
    let policy = format!(
        "default-src 'none'; script-src 'sha256-{}'; style-src 'sha256-{}'; img-src data:",
        hash(&script),
        hash(STYLE)
    );
    let head = format!(
        "<meta http-equiv=\"Content-Security-Policy\" content=\"{policy}\">\n<style>{STYLE}</style>"
    );
    // JSON has this character only in strings. Escaped, it cannot end the element.
    let json = json.replace('<', "\\u003c");
    let scripts = format!(
        "<script type=\"application/json\" id=\"recording\">{json}</script>\n\
         <script type=\"module\">{script}</script>"
    );
    INDEX.replacen(STYLE_LINK, &head, 1).replacen(SCRIPT_LINK, &scripts, 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replay_loads_nothing_and_escapes_its_data() {
        let page = replay(r#"{"what":"</script><b>"}"#);
        assert!(!page.contains("page/") && !page.contains("\nimport "));
        assert!(page.contains(r#"{"what":"\u003c/script>\u003cb>"}"#));
    }
}
