// Package clip shortens text that a peer has chosen, before it goes into a log line or an error.
package clip

// To cuts a string that is longer than n bytes to that length, and appends "...".
func To(s string, n int) string {
	if len(s) > n {
		return s[:n] + "..."
	}
	return s
}
