package cluster

import (
	"fmt"
	"time"
)

// Patience bounds every wait for a condition. It is far above what a slow machine needs, so reaching it
// means that the condition will not come true.
const Patience = 2 * time.Minute

// WaitUntil polls condition until it returns nil. After Patience it gives up with the last error.
func WaitUntil(what string, condition func() error) error {
	deadline := time.Now().Add(Patience)
	for pause := time.Millisecond; ; pause = min(2*pause, 200*time.Millisecond) {
		err := condition()
		if err == nil {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("waited %v until %s: %w", Patience, what, err)
		}
		time.Sleep(pause)
	}
}
