version: 2
updates:
  - package-ecosystem: gomod
    directories: [/, /packaging]
    schedule:
      interval: weekly
    groups:
      libraries:
        patterns: ["*"]
        # We rely on details of these, so each gets a pull request of its own: see docs/development/libraries.md.
        exclude-patterns:
          - github.com/hashicorp/memberlist
          - github.com/hashicorp/raft*
          - github.com/hashicorp/serf
          - github.com/hashicorp/yamux
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
