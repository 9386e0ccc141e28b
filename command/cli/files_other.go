//go:build !unix

package cli

import "io/fs"

// isOfAnotherUser always returns false on Windows, where creating a symlink needs a privilege.
func isOfAnotherUser(fs.FileInfo) bool { return false }
