# The navigation is the list in docs/index.md: add new pages there.
site_name: raftkv
docs_dir: ..
site_dir: ../../build/site
use_directory_urls: false
strict: true
exclude_docs: |
  /site/*
  !/site/*.css
  !/site/*.svg
hooks: [pages.py, commonmark.py]
watch: [../../README.md]

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  # The theme's fonts would come from another host.
  font: false
  favicon: site/icon.svg
  logo: site/icon.svg
  features: [content.code.copy, navigation.footer, navigation.tabs, search.highlight, toc.integrate]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: { icon: material/weather-night, name: Dark colours }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: { icon: material/weather-sunny, name: Light colours }
extra_css: [site/style.css]

plugins:
  - search:
      # Also at dots, so that `maxmemory` finds `limits.maxmemory`.
      separator: '[\s\-,:=\[\]()"/]+|\.(?!\d)'

markdown_extensions:
  - sane_lists
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      # The anchors of a git host.
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }
