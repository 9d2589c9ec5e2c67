"""Checks of the Helm chart, the Compose file and the image. `.ci/deploy` runs them."""
