package server

// Measure reports the counts. It must be called regularly.
func (e *Methods) Measure() {
	e.calls.Measure()
	e.Access.Measure()
}
