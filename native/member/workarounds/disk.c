/* Keeps requests from waiting when a segment of the log ends.
 *
 * Each one has a context for asynchronous writes. The kernel takes 35 ms to destroy one, and the thread of the event loop would
 * wait for it. No write is under way then, so a later segment can use it.
 */
#include "engine.h"

#include <stdatomic.h>

enum { MOST_SPARES = 4 };
static atomic_ulong spares[MOST_SPARES];

int __wrap_UvOsIoSetup(unsigned count, unsigned long *context)
{
	for (int i = 0; count == 1 && i < MOST_SPARES; i++) {
		*context = atomic_exchange(&spares[i], 0);
		if (*context != 0) {
			return 0;
		}
	}
	return UvOsIoSetup(count, context);
}

int __wrap_UvOsIoDestroy(unsigned long context)
{
	for (int i = 0; i < MOST_SPARES; i++) {
		unsigned long none = 0;
		if (atomic_compare_exchange_strong(&spares[i], &none, context)) {
			return 0;
		}
	}
	return UvOsIoDestroy(context);
}
