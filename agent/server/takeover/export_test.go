package takeover

import "context"

// CompareOnce exports compareOnce.
func CompareOnce(ctx context.Context, e *Manager) (names []string, err error) {
	different, err := e.compareOnce(ctx)
	for _, d := range different {
		names = append(names, d.name)
	}
	return names, err
}

// Suspects exports suspects.
type Suspects = suspects

// Round takes a round in which one difference was seen.
func (s suspects) Round(name string, lacks uint64) (bad []string, same bool) {
	return s.recordRound([]difference{{name, lacks}})
}
