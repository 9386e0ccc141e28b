package config

import (
	"errors"
	"math"
	"regexp"
	"time"
)

var errDuration = errors.New("must be a duration such as 10s, 5m or 30d")

// leadingDays splits a duration into its sign, its days, and the rest.
var leadingDays = regexp.MustCompile(`^([-+]?)([0-9.]+)d([0-9.].*)?$`)

// ParseFlagDuration is like time.ParseDuration. It also accepts days of 24 hours at the beginning, as in 30d or 1d12h.
// It is only for flags and the forms of the web pages. Configuration files and the API do not accept days, so that Consul can still
// read their values.
func ParseFlagDuration(text string) (time.Duration, error) {
	sign, days, rest := "", "0", text
	if m := leadingDays.FindStringSubmatch(text); m != nil {
		sign, days, rest = m[1], m[2], "0s"+m[3]
	}
	// time.ParseDuration knows no days. So parse their number as hours, and multiply by 24 below.
	daysAsHours, daysErr := time.ParseDuration(days + "h")
	d, restErr := time.ParseDuration(rest)
	overflows := daysAsHours > (math.MaxInt64-max(d, 0))/24
	if daysErr != nil || restErr != nil || overflows {
		return 0, errDuration
	}
	d += 24 * daysAsHours
	if sign == "-" {
		return -d, nil
	}
	return d, nil
}
