"""Shows progress on stderr: one line with a bar on a terminal, and plain lines elsewhere."""

from __future__ import annotations

from collections import deque

from controlplane.cli.core.output import printable, size
from controlplane.cli.core.terminal import Terminal
from sdk.views.operation import Progress
from shared.text.standby_text import span

# The time left follows from the speed in this period, and needs at least ESTIMATE_AFTER_S of it.
SPEED_WINDOW_S = 30.0
ESTIMATE_AFTER_S = 1.0
# A log gets one line for each activity, and one for each such part of a copy.
LOGGED_PERCENT = 10
_WIDE_BAR, _NARROW_BAR = 20, 10


class ProgressLine:
    """Shows the consecutive activities of one task; the caller closes it."""

    def __init__(self, terminal: Terminal) -> None:
        self._terminal = terminal
        self._began_s = terminal.monotonic_s()
        self._activity = ""
        self._samples: deque[tuple[float, float]] = deque()
        self._logged: set[tuple[str, int]] = set()

    def show(self, activity: str, progress: Progress | None = None, detail: str = "") -> None:
        """Show an activity, with a bar if it has ``progress``; ``detail`` replaces the sizes."""
        now_s, activity = self._terminal.monotonic_s(), printable(activity)
        if activity != self._activity:
            self._activity = activity
            self._samples.clear()
        if progress is None or progress.percent is None:
            self._show_activity(now_s - self._began_s)
            return
        percent = min(max(progress.percent, 0.0), 100.0)
        estimate_s = self._estimate(now_s, percent)
        left_s = progress.eta_s or estimate_s
        left = f"{span(left_s)} left" if left_s and percent < 100 else ""
        if not detail and progress.bytes_total and progress.bytes_done is not None:
            detail = f"{size(progress.bytes_done)} of {size(progress.bytes_total)}"
        if self._terminal.stderr_is_tty:
            self._terminal.status(self._with_bar(int(percent), detail, left))
        else:
            self._log(int(percent) // LOGGED_PERCENT, f"{int(percent)}%", detail, left)

    def close(self) -> None:
        if self._terminal.stderr_is_tty:
            self._terminal.status("")

    def _show_activity(self, elapsed_s: float) -> None:
        if self._terminal.stderr_is_tty:
            self._terminal.status(f"{self._activity}  {span(int(elapsed_s))}")
        else:
            self._log(-1)

    def _log(self, part: int, *values: str) -> None:
        if (self._activity, part) not in self._logged:
            self._logged.add((self._activity, part))
            self._terminal.tell(", ".join(filter(None, (self._activity, *values))))

    def _estimate(self, now_s: float, percent: float) -> float | None:
        """Return the seconds left. Only observed progress counts: a copy may have been resumed."""
        samples = self._samples
        if samples and percent < samples[-1][1]:
            samples.clear()  # The copy has restarted, or its total has grown.
        samples.append((now_s, percent))
        while len(samples) > 1 and now_s - samples[1][0] >= SPEED_WINDOW_S:
            samples.popleft()
        took_s, gained = now_s - samples[0][0], percent - samples[0][1]
        return (100 - percent) * took_s / gained if gained and took_s >= ESTIMATE_AFTER_S else None

    def _with_bar(self, percent: int, detail: str, left: str) -> str:
        """Return a line that fits: first the detail is dropped, then the activity is shortened."""
        columns = self._terminal.status_columns
        # Independent of the values, so that the bar does not jump as they change.
        spare = columns - len(self._activity) - len("  [] 100%  59m 59s left")
        width = _WIDE_BAR if spare >= _WIDE_BAR else _NARROW_BAR
        meter = f"  [{'#' * (percent * width // 100):-<{width}}] {percent:3}%  {left}".rstrip()
        line = self._activity[: max(columns - len(meter), 0)] + meter
        return f"{line}  {detail}" if detail and len(f"{line}  {detail}") <= columns else line
