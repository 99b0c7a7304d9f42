#!/usr/bin/env python3
"""Types the command lines of the manual, as a reader would, and compares what is shown.

    tests/manual.py DIRECTORY-OF-THE-PROGRAMS [PAGE…]

Every block marked `console` is typed, in order; lines that begin with `$ ` are commands. What
needs another machine is marked `sh`. Each page has a machine to itself (namespaces of Linux): any
port is free, 10.0.0.1 to 10.0.0.9 are its own, and nothing outlives it. A page that starts no
cluster on port 7000 finds the one of `make run`.

- A command with output has to print it: any number stands for any other, an id for any id, blanks
  for blanks, and `…` for whatever is there. Without output, or with `…` alone, it has to succeed.
- A server, which ends with `&`, is waited for until it is ready.
- A command that only looks is typed again until it shows what the page shows; so is one that came
  before a new cluster was complete.
- Who asks whether to go on is told yes.

With SHOW in the environment, everything that is printed is shown.
"""

import ctypes
import fcntl
import os
import pathlib
import re
import select
import socket
import struct
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

ROOT = pathlib.Path(__file__).resolve().parent.parent
LOOKS = re.compile(r"cluster-cli (status|check|doctor|jobs|log events|ping)\b|redis-cli .*\b(get|info)\b")
DEMO = "cluster-cli demo"
READY = re.compile(r"\bready\b|Ready to accept|Ctrl-C|^replicating", re.M)
# Servers on other addresses are other machines, each with a /var/lib of its own.
OWN_DISK = """unshare --mount sh -c 'mkdir -p $0; mount --bind $0 /var/lib; exec "$@"' /var/machine-{} """
# What a cluster says for a moment after it was made; nothing has changed then.
TOO_EARLY = "the cluster is not formed yet"
# Only a fault reaches it, on however slow a machine.
PATIENCE = 60
MARK = "--- exit code"
# redis-cli writes for people on a terminal, and plainly into a pipe or a variable.
PROFILE = """redis-cli() {
    if ((BASH_SUBSHELL)); then command redis-cli "$@"; else FAKETTY=1 command redis-cli "$@"; fi
}"""


def commands(page):
    """Each command of a page with its line and what is shown beneath it."""
    shown = None
    inside = continues = False
    for number, line in enumerate(page.read_text().splitlines(), 1):
        if line.startswith("```"):
            inside = not inside and line[3:].split()[:1] == ["console"]
            if shown:
                yield shown
            shown = None
        elif inside and continues:
            shown[1] += "\n" + line
            continues = line.endswith("\\")
        elif inside and line.startswith("$ "):
            if shown:
                yield shown
            shown = [number, line[2:], []]
            continues = line.endswith("\\")
        elif inside and shown:
            shown[2].append(line)


def pattern(shown):
    """What the output has to match."""
    identity, number, blanks = r"\b[0-9a-f]{8,40}\b", r"\d[\d,.:]*", r"\s+"
    kinds = {r"\s*…\s*": r"[\s\S]*?", identity: identity, number: number, blanks: blanks}

    def matching(part):
        return next((like for kind, like in kinds.items() if re.fullmatch(kind, part)), re.escape(part))

    return "".join(map(matching, re.split(f"({'|'.join(kinds)})", "\n".join(shown).strip())))


class Terminal:
    """A shell that is typed into, and whose programs find a person at the keyboard."""

    def __init__(self, directory):
        self.output = b""
        own = {"HOME": directory, "TMPDIR": "/var/tmp", "LANG": "C.UTF-8", "PASSWORD": "secret"}
        self.shell = subprocess.Popen(
            ["bash", "--norc"], cwd=directory, env=os.environ | own,
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        )
        self.type(PROFILE)

    def type(self, command):
        """What it prints, and its exit code."""
        keyboard, screen = os.openpty()
        os.write(keyboard, b"yes\n")
        typed = f"{{ {command}\n}} <{os.ttyname(screen)}; printf '\\n{MARK} %s\\n' $?\n"
        self.shell.stdin.write(typed.encode())
        self.shell.stdin.flush()
        end = time.monotonic() + PATIENCE
        while not (done := re.search(rf"\n{MARK} (\d+)\n".encode(), self.output)):
            ready, _, _ = select.select([self.shell.stdout], [], [], max(0, end - time.monotonic()))
            more = os.read(self.shell.stdout.fileno(), 65536) if ready else b""
            if not more:
                return self.output.decode(errors="replace").strip(), None
            self.output += more
        printed, self.output = self.output[: done.start()], self.output[done.end():]
        os.close(keyboard)
        os.close(screen)
        return printed.decode(errors="replace").strip(), int(done[1])

    def start(self, server):
        """Leaves a server in the background, once it is ready. Answers with what was wrong."""
        log = pathlib.Path(f"/var/log/{time.monotonic_ns()}")
        log.touch()
        machine = re.search(r"--bind (10\.\S+)", server)
        own_disk = OWN_DISK.format(machine[1]) if machine else ""
        self.type(f"{own_disk}{server.removesuffix(' &')} >{log} 2>&1 & disown")
        end = time.monotonic() + PATIENCE
        while time.monotonic() < end:
            printed = log.read_text(errors="replace")
            if READY.search(printed):
                return None
            time.sleep(0.05)
        return printed


def fits(shown, printed, code):
    if "".join(shown) in ["", "…"]:
        return code == 0
    return bool(re.search(pattern(shown), printed))


def run(terminal, command, shown):
    """Types one command; answers with what was wrong, if anything."""
    if command.endswith(" &"):
        return terminal.start(command)
    end = time.monotonic() + PATIENCE
    while True:
        printed, code = terminal.type(command)
        if fits(shown, printed, code):
            if "SHOW" in os.environ:
                print(f"$ {command}\n{printed}", flush=True)
            return None
        may_repeat = LOOKS.match(command) or TOO_EARLY in printed
        if code is None or not may_repeat or time.monotonic() > end:
            return f"{printed}\n(exit code {code})"
        time.sleep(0.2)


def inhabit():
    """Makes the new namespaces a machine: addresses, and a /var of its own."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        for number in range(10):
            name = f"lo:{number}" if number else "lo"
            address = socket.inet_aton(f"10.0.0.{number}" if number else "127.0.0.1")
            set_address, set_flags, up = 0x8916, 0x8914, 0x41
            request = struct.pack("16sH2s4s8s", name.encode(), socket.AF_INET, b"", address, b"")
            fcntl.ioctl(any_socket, set_address, request)
            fcntl.ioctl(any_socket, set_flags, struct.pack("16sh14s", name.encode(), up, b""))
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.mount(b"manual", b"/var", b"tmpfs", 0, None):
        raise OSError(ctypes.get_errno(), "mount /var")
    for name in ["lib", "log", "tmp", "backups"]:
        os.mkdir(f"/var/{name}")


def read_page(page):
    """Types everything on one page, in namespaces made for it. Answers with what was wrong."""
    inhabit()
    os.mkdir("/var/tmp/reader")
    terminal = Terminal("/var/tmp/reader")
    name, typed = os.path.relpath(page, ROOT), list(commands(page))
    if not any(re.match(f"quoris-node.* --port 7000|{DEMO}", command) for _, command, _ in typed):
        terminal.start(f"{DEMO} &")
        run(terminal, "cluster-cli check", ["ok:"])
    for number, command, shown in typed:
        wrong = run(terminal, command, shown)
        if wrong is not None:
            wanted = "\n".join(shown) or "success"
            print(f"{name}:{number}: $ {command}\n\nprinted\n\n{wrong}\n\nand not\n\n{wanted}\n")
            return 1
    print(f"{name}: {len(typed)} commands do what it says")
    return 0


def main():
    if sys.argv[1] == "--inside":
        sys.exit(read_page(pathlib.Path(sys.argv[2])))
    programs, *pages = sys.argv[1:]
    os.environ["PATH"] = f"{pathlib.Path(programs).resolve()}:{os.environ['PATH']}"
    pages = [pathlib.Path(page).resolve() for page in pages] or sorted((ROOT / "docs").glob("*.md"))
    machine = ["unshare", "--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child"]
    if os.geteuid():
        machine += ["--map-root-user"]
    if subprocess.run([*machine, "true"]).returncode:
        print("manual: the command lines are not typed, because this machine has no namespaces for them")
        sys.exit("CI" in os.environ)

    def read(page):
        # A busy machine may hold an election at any time, which is no mistake of the page: it is
        # read once more then.
        for _ in range(2):
            command = [*machine, sys.executable, __file__, "--inside", page]
            result = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
            print(result.stdout, end="", flush=True)
            if result.returncode == 0:
                break
        return result.returncode

    with ThreadPoolExecutor(2) as readers:
        sys.exit(any(list(readers.map(read, filter(lambda page: any(commands(page)), pages)))))


main()
