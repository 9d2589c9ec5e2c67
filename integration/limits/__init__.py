"""Tests what an ensemble meets after years of growth. `.ci/limits` runs it."""
