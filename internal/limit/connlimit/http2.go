package connlimit

import "net/http"

// AfterStream calls done in a goroutine when the HTTP/2 stream of w is closed. The handler must call it just before it returns.
//
// A stream outlives its handler: net/http sends the end of the response afterwards, and keeps the handler's goroutine and buffers until the
// client has taken it. A client that reads nothing could otherwise hold any number of streams that are not counted.
func AfterStream(w http.ResponseWriter, done func()) {
	//lint:ignore SA1019 the request's context, which replaces this interface, ends with the handler
	notifier, ok := w.(http.CloseNotifier)
	if !ok {
		done()
		return
	}
	closed := notifier.CloseNotify()
	go func() {
		<-closed
		done()
	}()
}
