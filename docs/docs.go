// Package docs has the manual, so that the web pages of an agent can show the one of its own version.
package docs

import "embed"

// Files are the guides and the reference in Markdown, and what they link to.
//
//go:embed guides/*.md reference/*.md benchmarks.md monitoring pictures/overview-*.png
var Files embed.FS
