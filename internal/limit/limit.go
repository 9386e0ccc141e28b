// Package limit names the limits of an agent, and reports when one of them refuses work. The name stands in the metric
// limit.refused, in the output of "lictor health", and in docs/reference/limits.md.
//
// A refusal is reported in one of two ways. Usually it is an error from Name.Errorf, which the HTTP API or the RPC server reports when
// it sends that error to the caller. Code that has no such caller, for example because it drops a packet, calls Reporter.Refused.
package limit

import (
	"errors"
	"fmt"

	"github.com/hashicorp/go-metrics"
)

// Name identifies a limit. Dashboards and gossip tags contain names, so a name never changes.
type Name string

// Errorf returns an error like fmt.Errorf, and marks it as a refusal by this limit. The mark does not cross the network, so only the
// agent that refuses reports the refusal.
func (n Name) Errorf(format string, args ...any) error { return n.Mark(fmt.Errorf(format, args...)) }

// Mark returns err as a refusal by this limit, with the same text. It returns err unchanged if that is nil, or if n is "".
func (n Name) Mark(err error) error {
	if err == nil || n == "" {
		return err
	}
	return refusal{n, err}
}

type refusal struct {
	name Name
	error
}

func (r refusal) Unwrap() error { return r.error }

// Of returns the limit that has caused err, or "" if there is none.
func Of(err error) Name {
	r, _ := errors.AsType[refusal](err)
	return r.name
}

// Among is Of for the arguments of a format. It is for errors that quote their cause, and do not wrap it.
func Among(args []any) Name {
	for _, arg := range args {
		if err, _ := arg.(error); Of(err) != "" {
			return Of(err)
		}
	}
	return ""
}

// Reporter tells an agent's health about refusals. cause may be nil, and must contain no secret. A Reporter is called from any
// goroutine, and must not block. The nil Reporter only counts.
type Reporter func(name Name, cause error)

// Refused reports that a limit has refused, dropped or cut something.
func (r Reporter) Refused(name Name, cause error) {
	metrics.IncrCounterWithLabels([]string{"limit", "refused"}, 1, []metrics.Label{{Name: "limit", Value: string(name)}})
	if r != nil {
		r(name, cause)
	}
}

// Failed reports err if a limit has caused it. It does not pass on the text of err, which may quote the caller's request.
func (r Reporter) Failed(err error) {
	if name := Of(err); name != "" {
		r.Refused(name, nil)
	}
}
