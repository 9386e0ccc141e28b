package wire

import (
	"reflect"
	"time"
)

// StartWait sets WaitEnd for a blocking query that has none yet.
func (o *QueryOptions) StartWait(wait time.Duration) {
	if o.WaitEnd.IsZero() && wait > 0 {
		o.WaitEnd = time.Now().Add(wait)
	}
}

// RemainingWait returns what is left of the wait of a blocking query. After WaitEnd that is a nanosecond, because a wait of 0
// means the default.
func (o *QueryOptions) RemainingWait() time.Duration {
	if o.WaitEnd.IsZero() {
		return o.MaxQueryTime
	}
	return max(time.Until(o.WaitEnd), time.Nanosecond)
}

// CopyRead returns a shallow copy of a request, whose options may be changed.
func CopyRead(req ReadRequest) ReadRequest {
	c := reflect.New(reflect.TypeOf(req).Elem())
	c.Elem().Set(reflect.ValueOf(req).Elem())
	return c.Interface().(ReadRequest)
}

// RolledBack reports whether a restore has undone the change that a caller has seen at seenIndex. Such a caller must not wait,
// because its data is already outdated. currentIndex is the index of the current answer. restoredAt is the highest index that the
// state had before the last restore (QueryMeta.RestoredAt).
func RolledBack(seenIndex, currentIndex, restoredAt uint64) bool {
	return currentIndex < seenIndex && seenIndex <= restoredAt
}
