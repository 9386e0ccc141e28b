//go:build unix

package cli

import (
	"io/fs"
	"os"
	"syscall"
)

// isOfAnotherUser reports whether a file belongs neither to the user of this process nor to root.
func isOfAnotherUser(info fs.FileInfo) bool {
	st, ok := info.Sys().(*syscall.Stat_t)
	return ok && st.Uid != 0 && int(st.Uid) != os.Geteuid()
}
