"""Reports a check whose failure is a list, such as that of the missing messages."""

from checks.report import Report

LINES_MAX = 40


def conclude(report: Report, name: str, findings: list[str]) -> None:
    """The check passes if there are no findings."""
    if not findings:
        report.check(True, name)
        return
    lines = findings[:LINES_MAX]
    if len(findings) > LINES_MAX:
        lines.append(f"and {len(findings) - LINES_MAX} more")
    report.fail(name, "".join(f"\n         {line}" for line in lines))
