import { api, ApiError, hasCode, isLoggedOut, messageOf, result } from "../api/client";
import { perform } from "../ui/Toasts";
import { InputError } from "../ui/values";

/** Returns false if the password is right, and a code is needed too. */
export async function logIn(user: string, password: string, code?: string): Promise<boolean> {
  try {
    await result(api.POST("/v1/login", { body: { user, password, code, cookie: true } }));
  } catch (error) {
    if (error instanceof ApiError && error.problem.field === "code") return false;
    throw hasCode(error, "unauthenticated") ? new InputError(code ? "code" : "password", messageOf(error)) : error;
  }
  isLoggedOut.set(false);
  return true;
}

export const logOut = (): void =>
  perform(
    result(api.POST("/v1/logout")).then(() => location.assign("/")),
    "Logged out",
  );
