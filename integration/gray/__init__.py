"""Measures availability under gray failures, such as slow networks, DNS and processes. `.ci/gray` runs it."""
