"""Reads from the source of `doctor` which of its rules name a command."""

import re
import sys

from .script import ROOT

ITEM = re.compile(r"^(?:pub(?:\(\w+\))? )?(?:fn (?P<function>\w+).*?^}|const (?P<constant>\w+): &str =.*?\";)$", re.MULTILINE | re.DOTALL)
STRING = re.compile(r'"(?:[^"\\]|\\.)*"', re.DOTALL)
COMMAND = re.compile(r"\b(?:beachctl|beachd|etcdctl|systemctl|journalctl|chronyc|kill|ip) [a-z-]")
# Such a remedy comes from the node, so its text is not in this source.
NODES_OWN_REMEDY = "let todo = answer.status."


def rules_with_commands() -> set[str]:
    """A command counts for all rules of its function, even if it is in a constant or a helper that the function uses."""
    doctor = ROOT / "src/doctor"
    source = "".join(file.read_text() for file in [doctor / "rules.rs", *sorted((doctor / "rules").rglob("*.rs"))])
    source = re.sub(r"^ *//.*\n", "", source, flags=re.MULTILINE)
    items = [(item["function"] or item["constant"], item[0]) for item in ITEM.finditer(source)]
    checks = [(name, text) for name, text in items if "Finding::new(" in text]
    helpers = [item for item in items if item not in checks]

    rules: set[str] = set()
    for name, text in checks:
        # A function that does not pass the rule's name as a literal has it in a constant or a `match`.
        names = re.findall(r'Finding::new\(\s*"(\w+)"', text) or re.findall(r'"(\w+)"', text)
        if not names:
            sys.exit(f"FAILED: cannot find the name of the rule in doctor's function {name}")
        used = [helper for helper_name, helper in helpers if helper_name != "name_region" and re.search(rf"\b{helper_name}[(}}]", text)]
        strings = re.sub(r"\\\n *", "", " ".join(STRING.findall("".join([text, *used]))))
        if COMMAND.search(strings) or NODES_OWN_REMEDY in text:
            rules.update(names)
    return rules
