package cache

import (
	"net/http"
	"strconv"
	"strings"
	"time"

	"lictor/rpc/wire"
)

// This file has the HTTP headers with which a request limits the age of its answer, and the answer tells its age.

// ParseControl reads the Cache-Control header of a request into o.
func ParseControl(header string, o *wire.QueryOptions) error {
	for part := range strings.SplitSeq(header, ",") {
		name, value, _ := strings.Cut(strings.TrimSpace(part), "=")
		var seconds uint64
		var err error
		switch strings.ToLower(name) {
		case "must-revalidate":
			o.MustRevalidate = true
		case "max-age":
			seconds, err = strconv.ParseUint(strings.TrimSpace(value), 10, 31)
			o.MaxAge = time.Duration(seconds) * time.Second
			o.MustRevalidate = o.MustRevalidate || seconds == 0 // a MaxAge of 0 alone would mean no limit
		case "stale-if-error":
			seconds, err = strconv.ParseUint(strings.TrimSpace(value), 10, 31)
			o.StaleIfError = time.Duration(seconds) * time.Second
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// SetHeaders sets the headers that say whether the cache had the answer, and how old it is.
func SetHeaders(h http.Header, hit bool, age time.Duration) {
	if hit {
		SetHit(h, age)
	} else {
		h.Set("X-Cache", "MISS")
	}
}

// SetHit sets the headers of an answer that this agent has had already.
func SetHit(h http.Header, age time.Duration) {
	h.Set("X-Cache", "HIT")
	h.Set("Age", strconv.FormatInt(int64(age/time.Second), 10))
}

// AgeSince returns the age of an answer whose source lost contact with the servers at lostAt. While there is contact, lostAt
// and the age are zero.
func AgeSince(lostAt time.Time) time.Duration {
	if lostAt.IsZero() {
		return 0
	}
	return time.Since(lostAt)
}
