"""What the Python scripts share.

Python finds imports in the directory of the script. So each folder with scripts has a symbolic link `lib` to this one.
"""
