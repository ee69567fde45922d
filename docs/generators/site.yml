# Zensical's settings. site.py adds the navigation and writes them to build/, to which the paths are relative.
site_name: Relet
site_description: Background jobs and durable workflows for Python, on SQLite or PostgreSQL.
docs_dir: docs
site_dir: site
strict: true
extra_css: [site.css]
not_in_nav: |
  /repository/
validation:
  omitted_files: warn
  unrecognized_links: warn
  anchors: warn

theme:
  variant: classic
  logo: images/logo.svg
  favicon: images/logo.svg
  font: false # The site loads nothing from other hosts.
  features: [content.code.copy, navigation.footer, navigation.top, search.highlight, search.suggest, toc.follow]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: custom
      accent: teal
      toggle: { icon: material/weather-night, name: Switch to the dark theme }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: custom
      accent: teal
      toggle: { icon: material/weather-sunny, name: Switch to the light theme }

plugins:
  - search:
      separator: '[\s\-,:=\[\]()"`/.]+' # so that "retry" finds app.dead.retry

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } } # the same anchors as on GitHub
