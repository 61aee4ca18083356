"""Runs the command line as the cluster's admin."""

import json
import os
import subprocess


def dunlin(line):
    done = subprocess.run([os.environ["DUNLIN"], *line.split()], capture_output=True, text=True)
    try:
        done.check_returncode()
    except subprocess.CalledProcessError as error:
        error.add_note(done.stderr)
        raise
    return done.stdout.strip()


def show(line):
    return json.loads(dunlin(f"{line} -o json"))
