// Package docs has the manual, so that the web pages of an agent can show the one of its own version.
package docs

import "embed"

// Files are the pages of the manual in Markdown, and what they link to.
//
//go:embed README.md guides/*.md reference/*.md benchmarks.md examples monitoring pictures
var Files embed.FS

// Contents is the page that lists all others in their groups.
const Contents = "README.md"

// Moved maps the names of pages that released versions have to the pages with their subjects, so that people's links keep working.
var Moved = map[string]string{
	"reference/failover.md": "reference/data.md",
	"reference/restores.md": "guides/restore-backup.md",
	"reference/roster.md":   "reference/security.md",
}
