"""The parts of client-matrix.sh. Begin with run.py."""
