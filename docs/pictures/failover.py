#!/usr/bin/env python3
"""Records a failover and renders it as the animated failover.svg.

    docs/pictures/failover.py BIN_DIR

The image shows two terminals: a client that increments a counter, and an operator who kills the
leader of the counter's shard. The output and its timing are recorded from a real demo cluster.
Ports 7400 to 7408 must be free.
"""

import html
import os
import pathlib
import subprocess
import sys
import tempfile
import textwrap
import threading
import time

COLUMNS, LINE, LEFT = 96, 19, 16
CLIENT_ROWS, OPERATOR_ROWS = 7, 8
CLIENT = "while sleep 0.1; do redis-cli -u redis://127.0.0.1:7608 incr hits; done"
# (delay in seconds, command)
OPERATOR = [
    (2.0, "kill -9 $LEADER     # the leader of shard A"),
    (1.8, "cluster-cli check 127.0.0.1:7408"),
    (2.0, "cluster-cli log events 127.0.0.1:7408 2>&1 | grep 'without a leader'"),
]
FINAL_PAUSE_SECONDS = 4.0
STYLE = """text { font: 13px ui-monospace, 'SF Mono', Menlo, Consolas, 'DejaVu Sans Mono', monospace; fill: #18201e; white-space: pre }
.window { fill: #f7f8f7; stroke: #dfe4e2 } .name { fill: #56625f } .typed { fill: #0b6e66; font-weight: 600 } .bad { fill: #b3261e }
@media (prefers-color-scheme: dark) { text { fill: #e6ebe9 } .window { fill: #191d1c; stroke: #2c3331 }
.name { fill: #9daaa6 } .typed { fill: #52c7b8 } .bad { fill: #ff9188 } }"""


class Recording:
    """Terminal output as (seconds since the start, text, CSS class) tuples."""

    def __init__(self):
        self.lines = []
        self.begin = time.monotonic()

    def add(self, text, kind=""):
        for part in textwrap.wrap(text, COLUMNS, subsequent_indent="  ") or [""]:
            self.lines.append((time.monotonic() - self.begin, part, kind))


def spawn(command, **options):
    return subprocess.Popen(["bash", "-c", command], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, **options)


def capture(process, recording):
    for line in process.stdout:
        if line.strip():
            recording.add(line.rstrip(), "bad" if "Could not" in line or "rror" in line else "")


def record():
    """Runs the scenario and returns the lines of the client and operator terminals."""
    with tempfile.TemporaryDirectory() as directory:
        cluster = spawn(f"exec cluster-cli demo --dir {directory}")
        while "Ctrl-C" not in cluster.stdout.readline():
            pass
        info = subprocess.check_output(["redis-cli", "-p", "7400", "info", "server"], text=True)
        os.environ["LEADER"] = info.split("process_id:")[1].split()[0]
        client, operator = Recording(), Recording()
        client.add(f"$ {CLIENT}", "typed")
        counting = spawn(CLIENT, start_new_session=True)
        reader = threading.Thread(target=capture, args=(counting, client))
        reader.start()
        for pause, command in OPERATOR:
            time.sleep(pause)
            operator.add(f"$ {command}", "typed")
            capture(spawn(command), operator)
        time.sleep(FINAL_PAUSE_SECONDS)
        os.killpg(counting.pid, 15)
        reader.join()
        cluster.terminate()
        cluster.wait()
    return client.lines, operator.lines


def window(name, top, rows, lines, total):
    """Returns the SVG for a scrolling terminal that replays `lines` over `total` seconds."""
    height = rows * LINE
    shown = [(0, 0), *((at / total, number) for number, (at, _, _) in enumerate(lines, 1))]
    times = ";".join(f"{at:.4f}" for at, _ in shown)
    heights = ";".join(str(number * LINE) for _, number in shown)
    scrolls = ";".join(f"0 {min(0, rows - number) * LINE}" for _, number in shown)
    play = f'calcMode="discrete" dur="{total:.1f}s" repeatCount="indefinite" keyTimes="{times}"'
    texts = "\n".join(
        f'<text x="{LEFT}" y="{number * LINE + 14}"{f" class={chr(34)}{kind}{chr(34)}" if kind else ""}>{html.escape(text)}</text>'
        for number, (_, text, kind) in enumerate(lines)
    )
    return f"""<rect class="window" x="1" y="{top}" width="828" height="{height + 40}" rx="8"/>
<text class="name" x="{LEFT}" y="{top + 20}">{name}</text>
<svg x="0" y="{top + 30}" width="830" height="{height}"><g>
<animateTransform attributeName="transform" type="translate" values="{scrolls}" {play}/>
<clipPath id="{name[-6:]}"><rect width="830" height="{len(lines) * LINE}"><animate attributeName="height" values="{heights}" {play}/></rect></clipPath>
<g clip-path="url(#{name[-6:]})">
{texts}
</g></g></svg>"""


def main():
    os.environ["PATH"] = f"{pathlib.Path(sys.argv[1]).resolve()}:{os.environ['PATH']}"
    client, operator = record()
    total = client[-1][0]
    below = CLIENT_ROWS * LINE + 52
    height = below + OPERATOR_ROWS * LINE + 42
    picture = f"""<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 830 {height}" width="830" height="{height}" role="img">
<title>A client increments a counter. The leader is killed, a new one is elected in under a second, and the counter continues.</title>
<style>{STYLE}</style>
{window("Client", 1, CLIENT_ROWS, client, total)}
{window("Operator", below, OPERATOR_ROWS, operator, total)}
</svg>
"""
    pathlib.Path(__file__).with_suffix(".svg").write_text(picture)


main()
