"""The parts of chart-kubelets.py and chart-commands.py."""
