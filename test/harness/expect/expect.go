// Package expect has what the tests of all packages share: waits for a state, logs that a test can read, random numbers with a seed, and
// the list of known faults.
package expect

import (
	"strings"
	"sync"
	"testing"
	"time"
)

// Patience is how long a test waits for something that must happen. A busy machine needs long for everything.
const Patience = 30 * time.Second

// Eventually waits until ok returns true. It fails the test if that takes longer than Patience.
func Eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	// Real time: the pause between two looks, unless the caller runs in a synctest bubble.
	for end := time.Now().Add(Patience); !ok(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("it did not happen: %s", what)
		}
	}
}

// Log is a log that a test reads while others write it. The zero value is empty.
type Log struct {
	mu   sync.Mutex // guards text
	text strings.Builder
}

// Write implements io.Writer.
func (l *Log) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *Log) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// Len returns the length of String.
func (l *Log) Len() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Len()
}

// TakeNew returns what was written since the last call.
func (l *Log) TakeNew() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer l.text.Reset()
	return l.text.String()
}

// Tail returns the last lines.
func (l *Log) Tail(lines int) string {
	all := strings.Split(strings.TrimRight(l.String(), "\n"), "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}
