package wire

// ReloadRequest asks an agent to read its configuration again.
type ReloadRequest struct {
	// AllowLowerSecurity permits the reload to turn off encryption or verification.
	// Without it, such a reload is refused.
	AllowLowerSecurity bool
}

// ReloadReport describes for people what a reload has done.
type ReloadReport struct {
	Node          string   // the name of the agent
	Paths         []string // the folders and files that it has read
	Changed       []string // such as a posture, a listener, a certificate or a key
	Unchanged     []string // postures that are the same as before
	RestartNeeded []string // settings whose new values apply only after a restart
	Warnings      []string
}
