# Enable these hooks with "pre-commit install". They call make, so they use the same
# pinned tools as CI.
repos:
  - repo: local
    hooks:
      - id: format
        name: format and fix lint errors
        entry: make format
        language: system
        types_or: [python, pyi]
        pass_filenames: false
      - id: spelling
        name: check the spelling
        entry: make spelling
        language: system
        pass_filenames: false
      - id: imports
        name: check the package layers
        entry: make imports
        language: system
        files: ^(kvd/.*\.py|pyproject\.toml)$
        pass_filenames: false
      - id: proto
        name: compile the v3 schema
        entry: make proto
        language: system
        files: ^(proto/|tools/schema\.py$)
        pass_filenames: false
