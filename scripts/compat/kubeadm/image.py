#!/usr/bin/env python3
"""image.py OUT PROGRAM TAG…: writes an image with one program and its libraries, for `ctr images import`."""

import hashlib
import io
import json
import re
import subprocess
import sys
import tarfile
from pathlib import Path


def layer_of(program: Path) -> bytes:
    needs = subprocess.run(["ldd", program], capture_output=True, text=True).stdout
    # Go programs may need the loader although ldd lists nothing.
    libraries = {"/lib64/ld-linux-x86-64.so.2", *re.findall(r"(/\S+) \(", needs)}
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w", dereference=True) as tar:
        tar.add(program, f"bin/{program.name}")
        for file in sorted(libraries):
            tar.add(file, file if file.startswith("/lib") else f"lib/{Path(file).name}")
    return layer.getvalue()


def add(tar: tarfile.TarFile, name: str, data: bytes) -> None:
    info = tarfile.TarInfo(name)
    info.size = len(data)
    tar.addfile(info, io.BytesIO(data))


def add_blob(tar: tarfile.TarFile, kind: str, data: bytes) -> dict[str, object]:
    digest = hashlib.sha256(data).hexdigest()
    add(tar, f"blobs/sha256/{digest}", data)
    return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": len(data)}


def encode(**fields: object) -> bytes:
    return json.dumps(fields).encode()


def main(out: str, program: str, *tags: str) -> None:
    with tarfile.open(out, "w") as tar:
        layer = add_blob(tar, "layer.v1.tar", layer_of(Path(program)))
        rootfs = {"type": "layers", "diff_ids": [layer["digest"]]}
        start = {"Entrypoint": [f"/bin/{Path(program).name}"]}
        config = add_blob(tar, "config.v1+json", encode(architecture="amd64", os="linux", config=start, rootfs=rootfs))
        manifest = add_blob(tar, "manifest.v1+json", encode(schemaVersion=2, config=config, layers=[layer]))

        manifests = [dict(manifest, annotations={"io.containerd.image.name": tag}) for tag in tags]
        add(tar, "index.json", encode(schemaVersion=2, manifests=manifests))
        add(tar, "oci-layout", encode(imageLayoutVersion="1.0.0"))


if __name__ == "__main__":
    main(*sys.argv[1:])
