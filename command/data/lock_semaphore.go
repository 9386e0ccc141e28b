package data

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/internal/text/uuidtext"
)

// semaphore is the lock of "lock -n". It has the same keys as api.Semaphore, so the two can share a prefix: each contender locks
// PREFIX/SESSION, and PREFIX/.lock lists the sessions that hold a slot.
//
// api.Semaphore takes a slot as soon as its holder's session has ended, although that holder may not know it yet. Here the holder
// stays in the list until it removes itself, or until the lock delay of its key is over.
type semaphore struct {
	kv              *api.KV
	prefix, session string
	limit, retries  int
	timeout         time.Duration // of acquire; 0 means none
}

// holderList is the value of PREFIX/.lock.
type holderList struct {
	Limit   int
	Holders map[string]bool // by session
}

// semaphoreState is the result of one read of the prefix.
type semaphoreState struct {
	holderList
	listIndex uint64          // ModifyIndex of PREFIX/.lock, or 0 if it does not exist
	index     uint64          // for the next blocking query
	alive     map[string]bool // the sessions that lock a key
}

// lockDelayPoll is how often a contender asks whether a lock delay is over. No blocking query reports that.
const lockDelayPoll = time.Second

func (s *semaphore) key(name string) string { return path.Join(s.prefix, name) }

func (s *semaphore) read(q *api.QueryOptions) (*semaphoreState, error) {
	pairs, meta, err := s.kv.List(s.prefix, q)
	if err != nil {
		return nil, fmt.Errorf("failed to read prefix: %w", err)
	}
	return s.decode(meta, pairs...)
}

// decode returns the state that pairs have. A nil pair is a missing key.
func (s *semaphore) decode(meta *api.QueryMeta, pairs ...*api.KVPair) (*semaphoreState, error) {
	state := &semaphoreState{holderList: holderList{Limit: s.limit}, index: meta.LastIndex, alive: map[string]bool{}}
	listKey := s.key(api.DefaultSemaphoreKey)
	for _, pair := range pairs {
		if pair == nil {
			continue
		}
		if pair.Session != "" {
			state.alive[pair.Session] = true
		}
		if pair.Key != listKey {
			continue
		}
		if pair.Flags != api.SemaphoreFlagValue {
			return nil, api.ErrSemaphoreConflict
		}
		state.listIndex = pair.ModifyIndex
		if err := json.Unmarshal(pair.Value, &state.holderList); err != nil && len(pair.Value) > 0 {
			return nil, fmt.Errorf("lock decoding failed: %w", err)
		}
	}
	if state.Holders == nil {
		state.Holders = map[string]bool{}
	}
	return state, nil
}

// writeList stores the list of holders, unless it has changed since it was read.
func (s *semaphore) writeList(state *semaphoreState) (written bool, err error) {
	value, err := json.Marshal(state.holderList)
	if err != nil {
		return false, err
	}
	pair := &api.KVPair{Key: s.key(api.DefaultSemaphoreKey), Value: value, Flags: api.SemaphoreFlagValue, ModifyIndex: state.listIndex}
	written, _, err = s.kv.CAS(pair, nil)
	return written, err
}

// lockKeyOf locks the key of a contender with s.session.
func (s *semaphore) lockKeyOf(contender string) (locked bool, err error) {
	locked, _, err = s.kv.Acquire(&api.KVPair{Key: s.key(contender), Session: s.session, Flags: api.SemaphoreFlagValue}, nil)
	return locked, err
}

// lockDelayIsOver reports whether the servers let another session lock the key of a former holder. After an error it returns false.
func (s *semaphore) lockDelayIsOver(holder string) bool {
	if !uuidtext.Valid(holder) {
		return true // not a session, and it could name any key
	}
	if locked, _ := s.lockKeyOf(holder); !locked {
		return false
	}
	_, _ = s.kv.Delete(s.key(holder), nil) // if this fails, the end of s.session deletes the key
	return true
}

// dropFormerHolders removes from state the holders whose session and lock delay have ended. It reports whether a delay still runs.
func (s *semaphore) dropFormerHolders(state *semaphoreState) (delayed bool) {
	for holder := range state.Holders {
		switch {
		case state.alive[holder]:
		case s.lockDelayIsOver(holder):
			delete(state.Holders, holder)
		default:
			delayed = true
		}
	}
	return delayed
}

// acquire waits for a slot, and returns a channel that is closed when the slot is lost. The channel is nil after the timeout.
// Cancelling the requests of the client ends the wait.
func (s *semaphore) acquire(<-chan struct{}) (lost <-chan struct{}, err error) {
	if locked, err := s.lockKeyOf(s.session); !locked {
		return nil, fmt.Errorf("failed to make contender entry: %w", cmp.Or(err, errors.New("its key is locked")))
	}
	deadline := time.Now().Add(s.timeout)
	var q api.QueryOptions
	for {
		state, err := s.read(&q)
		switch {
		case err != nil:
			return nil, err
		case state.Limit != s.limit:
			return nil, fmt.Errorf("semaphore limit conflict (lock: %d, local: %d)", state.Limit, s.limit)
		case !state.alive[s.session]:
			return nil, errors.New("the session has ended, or its contender entry was deleted")
		}
		q = api.QueryOptions{WaitIndex: state.index, WaitTime: api.DefaultSemaphoreWaitTime}
		if delayed := s.dropFormerHolders(state); delayed {
			q.WaitTime = lockDelayPoll
		}
		if len(state.Holders) < s.limit {
			state.Holders[s.session] = true
			if written, err := s.writeList(state); err != nil {
				return nil, fmt.Errorf("failed to update lock: %w", err)
			} else if written {
				lost := make(chan struct{})
				go s.monitor(lost)
				return lost, nil
			}
		}
		if s.timeout > 0 {
			q.WaitTime = min(q.WaitTime, time.Until(deadline))
		}
		if q.WaitTime <= 0 {
			return nil, nil
		}
	}
}

// monitor closes lost when the session no longer has its slot, or when the servers do not confirm that it has.
func (s *semaphore) monitor(lost chan<- struct{}) {
	defer close(lost)
	q := api.QueryOptions{RequireConsistent: true}
	for failures := 0; ; {
		state, err := s.read(&q)
		switch {
		case err == nil && state.Holders[s.session] && state.alive[s.session]:
			q.WaitIndex, failures = state.index, 0
		case api.IsRetryableError(errors.Unwrap(err)) && failures < s.retries:
			q.WaitIndex, failures = 0, failures+1
			time.Sleep(time.Second)
		default:
			return
		}
	}
}

// release frees the slot at once, also if the session has ended.
func (s *semaphore) release() error {
	for released := false; !released; {
		pair, meta, err := s.kv.Get(s.key(api.DefaultSemaphoreKey), nil)
		if err != nil {
			return err
		}
		state, err := s.decode(meta, pair)
		if err != nil {
			return err
		}
		if !state.Holders[s.session] {
			break
		}
		delete(state.Holders, s.session)
		if released, err = s.writeList(state); err != nil {
			return fmt.Errorf("failed to update lock: %w", err)
		}
	}
	_, err := s.kv.Delete(s.key(s.session), nil)
	return err
}

// destroy deletes the list of holders if it is empty. Otherwise it returns api.ErrSemaphoreInUse.
func (s *semaphore) destroy() error {
	state, err := s.read(nil)
	if err != nil || state.listIndex == 0 {
		return err
	}
	s.dropFormerHolders(state)
	if len(state.Holders) > 0 {
		return api.ErrSemaphoreInUse
	}
	deleted, _, err := s.kv.DeleteCAS(&api.KVPair{Key: s.key(api.DefaultSemaphoreKey), ModifyIndex: state.listIndex}, nil)
	if err == nil && !deleted {
		return api.ErrSemaphoreInUse
	}
	return err
}
