//! Nodes that start, stop, or are cut off.
