#!/usr/bin/env python3
"""Writes a container image to stdout in `docker save` format, for runtimes that cannot build images.

    deploy/image.py NAME:TAG DIRECTORY PROGRAM

Files in DIRECTORY/system are owned by root, and files in DIRECTORY/owned by user 10001. See rootfs.sh.
"""

import hashlib
import io
import json
import pathlib
import sys
import tarfile

name, directory, program = sys.argv[1:]


def owned_by(user):
    def set_owner(member):
        member.uid = member.gid = user
        member.uname = member.gname = ""
        return member
    return set_owner


layer = io.BytesIO()
with tarfile.open(fileobj=layer, mode="w") as archive:
    for part, user in ("system", 0), ("owned", 10001):
        for path in sorted(pathlib.Path(directory, part).glob("*")):
            archive.add(path, path.name, filter=owned_by(user))

config = {
    "architecture": "amd64",
    "os": "linux",
    "config": {"Entrypoint": [program], "Env": ["PATH=/bin"], "User": "10001:10001"},
    "rootfs": {"type": "layers", "diff_ids": ["sha256:" + hashlib.sha256(layer.getvalue()).hexdigest()]},
}
manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]
files = {
    "config.json": json.dumps(config).encode(),
    "layer.tar": layer.getvalue(),
    "manifest.json": json.dumps(manifest).encode(),
}
with tarfile.open(fileobj=sys.stdout.buffer, mode="w|") as image:
    for file, content in files.items():
        member = tarfile.TarInfo(file)
        member.size = len(content)
        image.addfile(member, io.BytesIO(content))
