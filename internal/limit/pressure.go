package limit

// Pressure says how much of its memory an agent has filled. Package internal/memory measures it.
type Pressure int

const (
	// Relaxed means that the counts that are derived from memory do not apply.
	Relaxed Pressure = iota
	// Short means that those counts apply, and that caches give way.
	Short
	// Exhausted means that there is memory only for short requests and a few blocking queries, whatever has filled it.
	Exhausted
)
